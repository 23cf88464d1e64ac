// Prints the keys under a prefix, and then their changes. Usage: java Watch.java [URL[,URL...] [PREFIX]]
// Reads the variables CALLBOARD_USER, _PASSWORD, _CACERT, _CERT, _KEY, _MAX_STALE and _WATCHER.

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.*;
import java.net.*;
import java.net.http.*;
import java.nio.file.*;
import java.security.*;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.*;
import java.util.concurrent.TimeUnit;
import java.util.regex.Pattern;
import javax.net.ssl.*;

public class Watch {
  static final String NAME = setting("WATCHER", "");
  static String prefix;
  /** The last state that was received, and why it was not applied. */
  static String tag = "0", rejected = "";
  static Map<String, Value> values = Map.of();
  /** The index of the server in use. */
  static volatile int index;
  static volatile boolean isLeaving;

  /** Handles a new state of the folder, or throws to reject it. The keys are percent-encoded. */
  static void update(Map<String, Value> old, Map<String, Value> now) throws Exception {
    for (var key : now.keySet()) {
      if (!NAME.isEmpty() && key.endsWith("/port") && !now.get(key).text().matches("[0-9]+")) {
        throw new IllegalArgumentException(key + " is not a number");
      }
    }
    for (var key : old.keySet()) {
      if (!now.containsKey(key)) System.out.println("delete " + unescape(key));
    }
    now.forEach((key, value) -> {
      if (!value.equals(old.get(key))) System.out.println("put " + unescape(key) + " " + value);
    });
  }

  record Value(String base64) {
    String text() {
      return new String(Base64.getDecoder().decode(base64), UTF_8);
    }

    @Override
    public String toString() {
      if (!encode(text()).equals(base64)) return "base64:" + base64; // not UTF-8
      var json = new StringBuilder();
      for (char c : text().toCharArray()) {
        int index = "\"\\\b\f\n\r\t".indexOf(c);
        if (index >= 0) json.append('\\').append("\"\\bfnrt".charAt(index));
        else json.append(c < ' ' ? String.format("\\u%04x", (int) c) : c);
      }
      return "\"" + json + "\"";
    }
  }

  static String setting(String name, String fallback) {
    var value = System.getenv("CALLBOARD_" + name);
    return value == null || value.isEmpty() ? fallback : value;
  }

  static String encode(String text) {
    return Base64.getEncoder().encodeToString(text.getBytes(UTF_8));
  }

  static String unescape(String text) {
    return URLDecoder.decode(text.replaceAll("%(?!\\p{XDigit}{2})", "%25").replace("+", "%2B"), UTF_8);
  }

  static String parameter(String name, String value) {
    return value.isEmpty() ? "" : "&" + name + "=" + URLEncoder.encode(value, UTF_8);
  }

  /** Returns the blocks of a PEM file that have this label. */
  static List<byte[]> readPem(String file, String label) throws IOException {
    var matcher = Pattern.compile("BEGIN " + label + "-----([^-]*)").matcher(Files.readString(Path.of(file)));
    var blocks = matcher.results().map(it -> Base64.getMimeDecoder().decode(it.group(1))).toList();
    if (blocks.isEmpty()) throw new IOException(file + " has no BEGIN " + label);
    return blocks;
  }

  static Certificate[] readCertificates(String file) throws Exception {
    var certificates = new ArrayList<Certificate>();
    for (var block : readPem(file, "CERTIFICATE")) {
      certificates.add(CertificateFactory.getInstance("X.509").generateCertificate(new ByteArrayInputStream(block)));
    }
    return certificates.toArray(Certificate[]::new);
  }

  static SSLContext tlsContext() throws Exception {
    String ca = setting("CACERT", null), cert = setting("CERT", null);
    KeyStore trusted = KeyStore.getInstance("JKS"), own = KeyStore.getInstance("JKS");
    trusted.load(null, null);
    own.load(null, null);
    if (ca != null) {
      for (var it : readCertificates(ca)) trusted.setCertificateEntry("ca" + trusted.size(), it);
    }
    if (cert != null) {
      var chain = readCertificates(cert);
      var spec = new PKCS8EncodedKeySpec(readPem(setting("KEY", cert), "PRIVATE KEY").get(0));
      var key = KeyFactory.getInstance(chain[0].getPublicKey().getAlgorithm()).generatePrivate(spec);
      own.setKeyEntry("client", key, new char[0], chain);
    }
    var trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
    trust.init(ca == null ? null : trusted);
    var keys = KeyManagerFactory.getInstance(KeyManagerFactory.getDefaultAlgorithm());
    keys.init(own, new char[0]);
    var context = SSLContext.getInstance("TLS");
    context.init(keys.getKeyManagers(), trust.getTrustManagers(), null);
    return context;
  }

  /** Waits until the folder differs from the tag. A name confirms or rejects that tag. */
  static HttpResponse<String> poll(HttpClient client, String server) throws Exception {
    var query = "prefix&wait&timeout=30s&key=" + URLEncoder.encode(prefix, UTF_8);
    // At startup, old keys are better than none.
    if (tag.equals("0")) query += parameter("max_stale", setting("MAX_STALE", "24h"));
    if (!NAME.isEmpty()) query += parameter("watcher", NAME) + parameter("rejected", rejected);
    if (!NAME.isEmpty() && isLeaving) query += "&stopped";
    // The login is taken out of the URL, which error messages can quote.
    var parts = Pattern.compile("(\\w+://|)(?:(.*)@)?(.*?)/?$").matcher(server).results().findFirst().get();
    var url = parts.group(1) + parts.group(3) + "/kv?" + query + parameter("tag", tag);
    var request = HttpRequest.newBuilder(URI.create(url));
    String user = setting("USER", ""), password = setting("PASSWORD", "");
    var login = parts.group(2) != null ? unescape(parts.group(2)) : password.isEmpty() ? user : user + ":" + password;
    if (!login.isEmpty()) request.header("Authorization", "Basic " + encode(login));
    var pending = client.sendAsync(request.build(), HttpResponse.BodyHandlers.ofString());
    try {
      return pending.get(isLeaving ? 2 : 40, TimeUnit.SECONDS); // the request's own timeout omits the body
    } finally {
      pending.cancel(true);
    }
  }

  /** Java has no JSON parser, but percent-encoded keys and base64 values have no special characters. */
  static Map<String, Value> parse(String body) throws IOException {
    var list = Pattern.compile("\"keys\":\\[([^]]*)]").matcher(body);
    if (!list.find()) throw new IOException("the response is not a list of keys");
    var item = Pattern.compile("\"key\":\"([^\"]*)\"[^}]*\"value\":\"([^\"]*)\"").matcher(list.group(1));
    var folder = new TreeMap<String, Value>();
    while (item.find()) folder.put(item.group(1), new Value(item.group(2)));
    return folder;
  }

  /** Passes each state of the folder to update, until the server fails. */
  static void follow(HttpClient client, String server) throws Exception {
    while (true) {
      var response = poll(client, server);
      if (response.statusCode() == 204) continue;
      if (response.statusCode() != 200) throw new IOException(response.statusCode() + " " + response.body().strip());
      var received = parse(response.body());
      response.headers().firstValue("Callboard-Stale")
          .ifPresent(age -> System.err.println("the keys were current " + age + " seconds ago"));
      tag = response.headers().firstValue("ETag").orElseThrow();
      try {
        update(values, received);
        values = received;
        rejected = "";
      } catch (Exception error) {
        rejected = String.format("%.200s", error);
        System.err.println(rejected + "; keeping the previous keys");
      }
    }
  }

  /** Says that a named watcher exits, so that deployments do not wait for it. */
  static void leave(HttpClient client, String server) {
    isLeaving = true;
    try {
      if (!NAME.isEmpty()) poll(client, server);
    } catch (Exception error) {
      System.err.println(Objects.requireNonNullElse(error.getCause(), error));
    }
  }

  public static void main(String[] args) throws Exception {
    var servers = (args.length > 0 ? args[0] : "http://127.0.0.1:2379").split(",(?=https?://)");
    prefix = args.length > 1 ? args[1] : "/app/";
    System.setOut(new PrintStream(System.out, true, UTF_8));
    var client = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).sslContext(tlsContext()).build();
    var main = Thread.currentThread();
    Runtime.getRuntime().addShutdownHook(new Thread(() -> {
      if (main.isAlive()) leave(client, servers[index]); // a crash must still fail a deployment
    }));
    for (; ; index = (index + 1) % servers.length) {
      try {
        follow(client, servers[index]);
      } catch (Exception error) {
        System.err.println(Objects.requireNonNullElse(error.getCause(), error) + "; retrying");
        Thread.sleep(1000);
      }
    }
  }
}
