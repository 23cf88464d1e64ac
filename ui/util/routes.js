// Builds the URL fragments that link to views, folders and keys.

/** Returns the route to a key or folder in a view: `#/keys/app/x`. */
export function routeTo(view, key) {
  if (key === "" || key.startsWith("/")) return `#/${view}${key || "?key="}`;
  return `#/${view}?key=${key}`;
}

/** Returns the route to a folder, with an optional `new`, `details` or `history` parameter. */
export function folderRoute(folder, ...parameters) {
  const route = routeTo("keys", folder);
  return parameters.length === 0
    ? route
    : `${route}${route.includes("?") ? "&" : "?"}${parameters.join("&")}`;
}

/**
 * Returns the route to a key, with an optional `history` parameter. A key that ends in a slash also
 * gets `value`, which distinguishes it from the folder of the same name.
 */
export function keyRoute(key, ...parameters) {
  return folderRoute(key, ...(key.endsWith("/") ? ["value"] : []), ...parameters);
}

/**
 * Returns the URL of a route in the dashboard of the member with a client URL, or `null` unless that
 * is an HTTP or HTTPS URL.
 */
export function dashboardUrl(clientUrl, route) {
  return /^https?:\/\//.test(clientUrl) ? `${clientUrl.replace(/\/+$/, "")}/ui/${route}` : null;
}
