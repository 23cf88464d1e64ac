//! The filters that `render` shares with Ansible, `fail`, and the help for users of other tools.

use std::{fs, process::Command};

use test_support::server::Server;

use crate::{
    harness::{run, run_with_input, succeed},
    running,
};

#[test]
fn filters_give_the_results_of_ansible() {
    let server = Server::start(&[]);
    let recording = include_str!("../../golden/templates/filters.txt");
    let lines: Vec<&str> = recording.lines().filter(|line| !line.starts_with('#')).collect();
    let mut differences = Vec::new();
    for [template, recorded] in lines.as_chunks().0 {
        let output = run_with_input(&server, &["render", "-", "-"], template);
        let is_same = match recorded.strip_prefix("=> ").unwrap() {
            "error" => output.status == 3 && !output.stderr.contains("unknown filter"),
            text => {
                output.status == 0 && output.stdout == serde_json::from_str::<String>(text).unwrap()
            }
        };
        if !is_same {
            differences.push(format!("{template}\n{recorded}\n{output:?}"));
        }
    }
    assert!(lines.len() > 100 && differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn a_shell_reads_a_quoted_value_back() {
    let server = Server::start(&[]);
    for value in
        ["it's", "a\"'b\\", "$(echo x) `echo y` !1 ^", "~", "*", "a=b,c", "x\n\ty\n", "ü #"]
    {
        assert_eq!(run(&server, &["put", "/value", value]).status, 0);
        let script = run_with_input(
            &server,
            &["render", "-", "-"],
            "printf '[%s]' {{ key('/value') | quote }}",
        );
        let output = Command::new("sh").args(["-c", &script.stdout]).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), format!("[{value}]"), "{script:?}");
    }
}

#[test]
fn binary_values_can_only_be_encoded() {
    let server = Server::start(&[]);
    assert_eq!(run_with_input(&server, &["put", "/app/binary"], b"\xff\x00").status, 0);
    let render = |filter| {
        let template = format!("{{{{ folder('/app/').binary | {filter} }}}}");
        run_with_input(&server, &["render", "-", "-"], template)
    };
    assert_eq!(render("b64encode").stdout, "/wA=");
    for filter in ["quote", "regex_replace('a')", "from_yaml", "b64encode | b64decode"] {
        let output = render(filter);
        assert!(output.status == 3 && output.stderr.contains("text"), "{filter}: {output:?}");
    }
}

#[test]
fn errors_name_the_remedy() {
    const GO: &str = "looks like Go's template syntax";
    let server = Server::start(&[]);
    for (template, message) in [
        ("\n{{ fail('no servers in ' ~ '/app/') }}", "line 2: no servers in /app/"),
        (r"{{ 'a' | regex_replace('(a)', '\1') }}", r"write \\1"),
        (r"{{ 'a' | regex_search('\ba') }}", r"\\b for \b"),
        (r"{{ 'a' | regex_search('(a)', '\1') }}", r"write \\1"),
        ("{{ 'YT8-fn5-' | b64decode }}", "urlsafe=true"),
        ("{{ 'a\\u0000' | quote }}", "nul"),
        (r#"{{ key "/app/port" }}"#, GO),
        (r#"{{getv "/app/port"}}"#, GO),
        ("a\n{{- range service \"web\" }}\n{{ end }}", GO),
        ("{{.Address}}", GO),
        ("{{ $port := 80 }}", GO),
        ("{{/* comment */}}", GO),
        ("{{ if eq 1 2 }}", GO),
    ] {
        let output = run_with_input(&server, &["render", "-", "-"], template);
        assert!(output.status == 3 && output.stderr.contains(message), "{template}: {output:?}");
    }
    for template in ["{{ key('/a' }}", "{{ range(3) | }}", "{{ ending + }}"] {
        let output = run_with_input(&server, &["render", "-", "-"], template);
        assert!(output.status == 3 && !output.stderr.contains(GO), "{template}: {output:?}");
    }
}

#[test]
fn fail_keeps_the_file_and_rejects_the_change() {
    let server = Server::start(&[]);
    succeed(&server, "put /port 80");
    let template = "{{ key('/port') if key('/port') is match('\\\\d+$') else fail('not a port') }}";
    fs::write(server.dir().join("app.j2"), template).unwrap();
    let render = running::start(&server, &["render", "app.j2", "out", "--watcher=a"]);
    render.wait_for_line("wrote out");
    let put = run(&server, &["put", "/port", "http", "--applied-by=1", "--timeout=60s"]);
    assert!(put.status == 1 && put.stderr.contains("not a port"), "{put:?}");
    assert_eq!(fs::read_to_string(server.dir().join("out")).unwrap(), "80");
}

#[test]
fn queries_of_other_tools_are_reported_if_they_find_nothing() {
    let server = Server::start(&[]);
    for line in ["put /members/a 1", "put /hosts/*/a 1", "put /services/api.v1/a 10.0.0.1:80"] {
        succeed(&server, line);
    }
    for (call, count, warning) in [
        ("keys('/members/*')", "0", r#"keys("/members/")"#),
        ("folder('/members/a?/port')", "0", r#"keys("/members/")"#),
        ("service('tag.web')", "0", r#"service("web", tag="tag")"#),
        ("service('web@dc1|passing')", "0", r#"service("web")"#),
        ("keys('/hosts/*')", "1", ""),
        ("keys('/empty/')", "0", ""),
        ("service('api.v1')", "1", ""),
        ("service('api.v1', tag='other')", "0", ""),
        ("service('web')", "0", ""),
    ] {
        let output =
            run_with_input(&server, &["render", "-", "-"], format!("{{{{ {call} | length }}}}"));
        assert_eq!((output.status, &*output.stdout), (0, count), "{call}");
        assert_eq!(output.stderr.is_empty(), warning.is_empty(), "{call}: {output:?}");
        assert!(output.stderr.contains(warning), "{call}: {output:?}");
    }
}

#[test]
fn a_warning_is_not_repeated_for_each_change() {
    let server = Server::start(&[]);
    let template = "{{ keys('/a/*') }}{{ keys(key('/other', '/empty')) }}";
    fs::write(server.dir().join("app.j2"), template).unwrap();
    let render = running::start(&server, &["render", "app.j2", "out"]);
    render.wait_for_line("no keys in /a/*/");
    succeed(&server, "put /other /b/*");
    let next = render.wait_for_line("warning");
    assert!(next.contains("no keys in /b/*/"), "{next}");
}
