//! The configurations that the manual gives for other programs.

/// The configurations for a proxy in front of the members.
pub const NGINX_PROXY: &str = include_str!("../../../examples/proxies/nginx.conf");
pub const HAPROXY_PROXY: &str = include_str!("../../../examples/proxies/haproxy.cfg");

/// Returns the contents of the first code block in the guides that contains `text`, so that the
/// tests run the documented configurations.
pub fn documented(text: &str) -> String {
    let pages = [
        include_str!("../../../docs/service-discovery.md"),
        include_str!("../../../docs/load-balancers.md"),
        include_str!("../../../docs/plain-http.md"),
        include_str!("../../../docs/watch-keys.md"),
    ];
    let mut blocks = pages.into_iter().flat_map(|page| page.split("```").skip(1).step_by(2));
    let block = blocks.find(|block| block.contains(text)).expect(text);
    block.split_once('\n').unwrap().1.to_owned()
}

/// Returns a documented DNS client's configuration for a single member on this host.
pub fn for_local_dns(text: &str, port: u16) -> String {
    let recipe = documented(text);
    let lines =
        recipe.lines().filter(|line| !line.contains("10.0.0.2") && !line.contains("10.0.0.3"));
    let recipe = lines.collect::<Vec<_>>().join("\n") + "\n";
    recipe.replace("10.0.0.1", "127.0.0.1").replace("8600", &port.to_string())
}

/// Returns a configuration with which nginx stays in the foreground and in its directory.
pub fn nginx_configuration(main: &str, http: &str) -> String {
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|name| format!("{name}_temp_path tmp;"))
        .concat();
    format!("daemon off; pid pid; {main} events {{}} http {{ access_log off; {paths} {http} }}")
}
