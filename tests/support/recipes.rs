//! The configurations that the manual gives for other programs.

/// Returns the contents of the first code block in docs/service-discovery.md that contains `text`,
/// so that the tests run the documented configurations.
pub fn documented(text: &str) -> String {
    let mut blocks =
        include_str!("../../docs/service-discovery.md").split("```").skip(1).step_by(2);
    let block = blocks.find(|block| block.contains(text)).expect(text);
    block.split_once('\n').unwrap().1.to_owned()
}

/// Returns a configuration with which nginx stays in the foreground and in its directory.
pub fn nginx_configuration(main: &str, http: &str) -> String {
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|name| format!("{name}_temp_path tmp;"))
        .concat();
    format!("daemon off; pid pid; {main} events {{}} http {{ access_log off; {paths} {http} }}")
}
