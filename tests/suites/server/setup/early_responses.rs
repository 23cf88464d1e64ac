//! curl gets a response that precedes the end of its request. Over TLS, it uses HTTP/2.

use super::{Workstation, status_is};

const ROOT: &str = "--http2 -u root:$(cat prod/admin/password)";

#[test]
fn curl_shows_why_an_upload_is_rejected() {
    let station = Workstation::new();
    station.ok("callboard setup cluster n1=$NET.1 n2=$NET.2 --dir prod");
    station.ok("head -c 3000000 /dev/zero > large && head -c 1000000 /dev/zero > medium");

    // The first member does not start without the second one.
    let _first = station.serve("n1");
    station
        .eventually("curl -s -m 1 --cacert prod/peer-ca/ca.crt https://$NET.1:2380; [ $? != 7 ]");
    station.ok(&status_is(503, 1, "/kv/a", &format!("{ROOT} -m 30 -T medium")));

    let _second = station.serve("n2");
    station.eventually(&status_is(404, 1, "/kv/a", ROOT));
    for (status, path, flags) in [
        (413, "/kv/a", "-T large"),
        (413, "/kv/a", "-T - < large"),
        (400, "/v2/keys/a", "-X PUT --data-binary @large"),
        (429, "/v3/kv/put", "--data-binary @large"),
        (403, "/v3/kv/put", "--data-binary @medium -H 'Origin: https://a.example'"),
        (404, "/nothing", "-T medium"),
    ] {
        station.ok(&status_is(status, 1, path, &format!("{ROOT} {flags}")));
    }
}
