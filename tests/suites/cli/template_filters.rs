//! The filters that `render` shares with Ansible, `fail`, and the help for users of other tools.

use std::{fs, process::Command};

use test_support::{programs, server::Server};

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
fn generated_inputs_give_the_results_of_jinja_and_ansible() {
    programs::require_built("ansible", "ansible/bin/ansible");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scripts/compare-filters");
    let mut comparison = Command::new(programs::require("python3"));
    assert!(comparison.arg(script).arg(programs::callboard()).status().unwrap().success());
}

#[test]
fn a_misspelled_attribute_fails_wherever_it_is_used() {
    let server = Server::start(&[]);
    succeed(&server, "put /services/web/a 10.0.0.1:80");
    let render = |expression: &str| {
        let template = format!("{{% set web = service('web') %}}{{{{ {expression} }}}}");
        run_with_input(&server, &["render", "-", "-"], template)
    };
    for expression in [
        "web | map(attribute='NAME') | join(',')",
        "web | map(attribute='NAME') | list",
        "web | map(attribute='NAME') | select('ne', 1) | list",
        "web | map(attribute='NAME') | select | list",
        "web | selectattr('NAME') | length",
        "web | rejectattr('NAME', 'none') | length",
        "web | join(',', 'NAME')",
        "web | selectattr('NAME', 'eq', 80) | list",
        "web | sort(attribute='id,NAME') | length",
        "web | sum(attribute='NAME')",
        "web | unique(attribute='NAME') | length",
        "web | groupby('NAME') | length",
        "{'a': [web[0].NAME]}",
        "[web[0].NAME] | string",
        "service('web', tag=web[0].NAME) | length",
        "service('web', tag=[web[0].NAME]) | length",
        "'{}'.format(web[0].NAME)",
        "range(1, web[0].NAME) | length",
        "'a,b'.split(',', web[0].NAME) | length",
        "web | map(attribute='NAME') | length",
        "web | map(attribute='NAME') | slice(2) | length",
        "web | map(attribute='NAME') | zip([1]) | length",
        "web | map(attribute='NAME') | map('string') | length",
        "[web] | map('sum', 'NAME') | length",
        "web | selectattr('port', 'in', [web[0].NAME]) | length",
        "([1] * 20 + [web[0].NAME]) | length",
    ] {
        assert_eq!(render(&expression.replace("NAME", "port")).status, 0, "{expression}");
        let output = render(&expression.replace("NAME", "prot"));
        let says_what_to_do = ["prot", "`defined`"].iter().any(|it| output.stderr.contains(it));
        assert!(output.status == 3 && says_what_to_do, "{expression}: {output:?}");
    }
    for expression in [
        "web[0].NAME[1:]",
        "web[0].NAME[::-1] | length",
        "web[0].NAME | slice(2) | length",
        "web[0].NAME | zip([1]) | list",
        "[1] | zip(web[0].NAME) | list",
        "web[0].NAME | chain([1]) | list",
        "[1] | chain([2], web[0].NAME) | list",
        "web[0].NAME | reverse | list",
        "web[0].NAME | first is defined",
        "web[0].NAME | select('defined') | list",
        "dict(web[0].NAME)",
    ] {
        assert_eq!(render(&expression.replace("NAME", "tags")).status, 0, "{expression}");
        let output = render(&expression.replace("NAME", "tgas"));
        assert!(output.status == 3 && output.stderr.contains("tgas"), "{expression}: {output:?}");
    }
    assert!(render("web | lenght").stderr.contains("filter lenght is unknown"));
    for (expression, expected) in [
        ("web[0].zone | default(web[0].region) | d('abc') | list | first", "a"),
        ("web[:1][0].address[-2:]", "80"),
        ("web | map(attribute='meta.zone') | select('defined') | list", "[]"),
        ("web | map(attribute='meta.zone') | map('default', 'a') | join", "a"),
        ("web | selectattr('meta.zone', 'defined') | list", "[]"),
        ("web | groupby('meta.zone', default='a') | length", "1"),
        ("['a' if false] | join", ""),
    ] {
        let output = render(expression);
        assert_eq!((output.status, &*output.stdout), (0, expected), "{expression}: {output:?}");
    }
}

#[test]
fn a_condition_rejects_a_string_that_means_false() {
    let server = Server::start(&[]);
    fs::write(server.dir().join("part.j2"), "\n{% if key('/app/debug') %}{% endif %}").unwrap();
    let templates = [
        "{% if key('/app/debug') %}{% endif %}",
        "{% if false %}{% elif false or folder('/app/').debug %}{% endif %}",
        "{{ 'a' if not key('/app/debug') }}",
        "{{ key('/app/debug') and 'a' }}",
        "{% for item in keys('/app/') if item.value %}{% endfor %}",
        "{{ keys('/app/') | selectattr('value') | length }}",
        "{% include 'part.j2' %}",
    ];
    for (value, status) in [("false", 3), ("0", 3), ("Off\n", 3), ("true", 0), ("web", 0), ("", 0)]
    {
        assert_eq!(run(&server, &["put", "/app/debug", value]).status, 0);
        for template in templates {
            let output = run_with_input(&server, &["render", "-", "-"], template);
            assert_eq!(output.status, status, "{value}, {template}: {output:?}");
            assert_eq!(output.stderr.contains("| bool"), status != 0, "{output:?}");
        }
    }
    succeed(&server, "put /app/debug 0");
    let template = "{{ key('/app/debug') or 4 }}{{ 'a' if key('/app/debug') | bool else 'b' }}";
    assert_eq!(run_with_input(&server, &["render", "-", "-"], template).stdout, "0b");
}

#[test]
fn a_string_is_not_compared_with_a_number_or_a_boolean() {
    let server = Server::start(&[]);
    for pair in ["/min 3", "/debug false", "/services/web/a 10.0.0.1:80"] {
        succeed(&server, &format!("put {pair}"));
    }
    for (expression, expected) in [
        ("key('/min') > 5", Err("| int")),
        ("'few' if service('web') | length < key('/min')", Err("| int")),
        ("not(key('/min'))<=2.5", Err("| float")),
        ("key('/min') == 3", Err("| int")),
        ("1 and key('/debug') != false", Err("| bool")),
        ("service('web') | selectattr('port', 'eq', '80') | list", Err("| int")),
        ("keys('/min') == [] and key('/min') is gt 5", Err("| int")),
        ("service('web')[0].prot == 80", Err("undefined")),
        ("key('/min') | int > 5", Ok("False")),
        ("key('/debug') | bool == false", Ok("True")),
        ("key('/min') == '3' and key('/min') != 4 and key('/missing', 0) == 0", Ok("True")),
        ("[1<2, 2<=2, 1>2, 1>=2, 1!=1, 'b'>'a'] | map('int') | join", Ok("110001")),
        ("1 < 2 < 3 and (1 > 2)==(1 + 2 > -4 | abs) and not 1 == 2", Ok("True")),
        ("dict(a=1 in [1] == [1], b=1 not in [2], c={1: 2 == 2}[1]) | length", Ok("3")),
    ] {
        let output =
            run_with_input(&server, &["render", "-", "-"], format!("{{{{ {expression} }}}}"));
        let is_expected = match expected {
            Ok(text) => output.status == 0 && output.stdout == text,
            Err(remedy) => output.status == 3 && output.stderr.contains(remedy),
        };
        assert!(is_expected, "{expression}: {output:?}");
    }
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
    for value in ["key('/app/binary')", "folder('/app/').binary", "keys('/app/')[0].value"] {
        let render = |usage| {
            run_with_input(&server, &["render", "-", "-"], format!("{{{{ {value} {usage} }}}}"))
        };
        assert_eq!(render("| b64encode").stdout, "/wA=");
        for usage in ["", "~ 'a'", "| upper", "| tojson", "| quote", "| b64encode | b64decode"] {
            let output = render(usage);
            assert!(output.status == 3 && output.stderr.contains("text"), "{usage}: {output:?}");
        }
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
fn queries_of_other_tools_fail_if_they_find_nothing() {
    let server = Server::start(&[]);
    for key in ["/members/a", "/hosts/*/a", "/services/api.v1/a", "/services/web/a"] {
        succeed(&server, &format!("put {key} 10.0.0.1:80"));
    }
    for (call, expected) in [
        ("keys('/members/*')", Err(r#"keys("/members/")"#)),
        ("folder('/members/a?/port')", Err(r#"keys("/members/")"#)),
        ("service('tag.web')", Err(r#"service("web", tag="tag")"#)),
        ("service('db@dc1|passing')", Err(r#"service("db")"#)),
        ("service('web-*')", Err("services()")),
        ("service('web-*', literal=true)", Ok("0")),
        ("keys('/members/*', literal=true)", Ok("0")),
        ("service('tag.web', literal=true)", Ok("0")),
        ("keys('/hosts/*')", Ok("1")),
        ("keys('/empty/')", Ok("0")),
        ("service('api.v1')", Ok("1")),
        ("service('api.v1', tag='other')", Ok("0")),
        ("service('api.v2')", Ok("0")),
        ("service('db')", Ok("0")),
    ] {
        let output =
            run_with_input(&server, &["render", "-", "-"], format!("{{{{ {call} | length }}}}"));
        match expected {
            Ok(count) => assert_eq!((&*output.stdout, &*output.stderr), (count, ""), "{call}"),
            Err(remedy) => assert!(output.status == 3 && output.stderr.contains(remedy), "{call}"),
        }
    }
}
