//! Lists the routes of the application, so that a new one has to be added to the other tests.

use actix_web::{App, test};
use callboard::http::app::{Parts, routes};

/// Returns the paths of the application's top-level scopes and resources.
pub fn paths() -> Vec<String> {
    let all = Parts { v2: true, plain: true, gateway: true, log_level: true, dashboard: true };
    // The map can only be printed.
    let map = actix::System::new().block_on(async {
        let app = test::init_service(App::new().configure(|config| routes(config, all))).await;
        let response =
            test::call_service(&app, test::TestRequest::with_uri("/none").to_request()).await;
        format!("{:#?}", response.request().resource_map())
    });
    let (_, nodes) = map.split_once("\n    nodes: Some(").expect("the root has nodes");
    let paths: Vec<&str> = nodes.lines().filter(|line| line.trim().starts_with("\"/")).collect();
    let depth = |line: &str| line.len() - line.trim_start().len();
    let top = paths.iter().filter(|line| depth(line) == depth(paths[0]));
    let top: Vec<String> = top.map(|line| line.trim_matches([' ', '"', ',']).to_owned()).collect();
    assert!(top.len() > 20 && top[0] == "/v2/keys", "{top:?}");
    top
}

/// Whether a request target leads to the scope or resource at `path`.
pub fn leads_to(target: &str, path: &str) -> bool {
    let rest = target.strip_prefix(path);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', '?']))
}
