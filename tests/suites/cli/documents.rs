//! `export`, `import` and `apply` with each file format.

use std::fs;

use test_support::{programs::fail_prerequisite, server::Server};

use crate::harness::{Output, check_session, run, run_with_input};

/// Runs a command that must succeed without a message, and returns what it prints.
#[track_caller]
fn printed(server: &Server, args: &[&str]) -> String {
    let Output { status, stdout, stderr } = run(server, args);
    assert_eq!((status, &*stderr), (0, ""), "{args:?}");
    stdout
}

/// Runs a command that must fail, and returns its message.
#[track_caller]
fn rejected(server: &Server, args: &[&str]) -> String {
    let Output { status, stdout, stderr } = run(server, args);
    assert_eq!((status != 0, &*stdout), (true, ""), "{args:?}");
    stderr
}

const DOCUMENT: &str = r#"../../escape: x
bin: !!binary /wA=
both: 1
both/:
  "": no name
  deeper:
    text: |
      two
      lines
empty: ""
list: [1, {"a": "b"}]
zip: "007"
"#;

#[test]
fn a_folder_survives_every_format() {
    let server = Server::start(&[]);
    let imported =
        run_with_input(&server, &["import", "/app", "-"], DOCUMENT.replace('\n', "\r\n"));
    assert_eq!((imported.status, &*imported.stderr), (0, "callboard: 8 keys new\n"));
    assert_eq!(
        printed(&server, &["get", "--print-value-only", "/app/both/deeper/text"]),
        "two\nlines\n\n"
    );

    for (index, target) in ["a.yaml", "b.json", "c/", "out.d/new", "e.toml"].into_iter().enumerate()
    {
        fs::create_dir_all(server.dir().join("out.d")).unwrap();
        let format: &[&str] = if index == 3 { &["--format=files"] } else { &[] };
        assert_eq!(printed(&server, &[&["export", "/app/", target], format].concat()), "");
        let copy = format!("/copy{index}/");
        let imported = run(&server, &["import", &copy, target]);
        assert_eq!(imported.stderr, "callboard: 8 keys new\n", "{target}");
        assert_eq!(printed(&server, &["export", &copy]), printed(&server, &["export", "/app/"]));
    }
    // Nothing was written outside the targets, and no temporary files remain.
    let mut names: Vec<_> = fs::read_dir(server.dir())
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    assert_eq!(names, ["a.yaml", "b.json", "c", "data", "e.toml", "log", "out.d"]);
    assert_eq!(fs::read_to_string(server.dir().join("c/%2E./%2E./escape")).unwrap(), "x");

    for (args, message) in [
        (&["export", "/ap"][..], "there is no folder /ap/\n  did you mean /app/?"),
        (&["export", "/app", "x.txt"], "x.txt: unknown format\n  use --format"),
        (&["import", "/app", "no.yaml"], "no.yaml: No such file or directory"),
        (&["export", "/app/both", "x.env"], "/app/both/: the name cannot be converted"),
        (&["export", "/app", "x.properties"], "/app/bin: the name or the value is not UTF-8"),
    ] {
        let rejected = rejected(&server, args);
        assert!(rejected.starts_with(&format!("callboard: {message}")), "{args:?}: {rejected}");
    }
}

#[test]
fn apply_syncs_a_folder_to_a_file() {
    let server = Server::start(&[]);
    let file = server.dir().join("app.yaml");
    let apply = |text: &str, options: &[&str]| {
        fs::write(&file, text).unwrap();
        run(&server, &[&["apply", "app.yaml"], options].concat())
    };
    let output = |status, stdout: &str, stderr: &str| Output {
        status,
        stdout: stdout.to_owned(),
        stderr: stderr.to_owned(),
    };
    let lease = printed(&server, &["lease", "grant", "1000"]);
    let lease = format!("--lease={}", lease.split(' ').nth(1).unwrap());
    printed(&server, &["put", "/app/running", "1", &lease]);
    printed(&server, &["put", "/app/old", "1\n"]);
    printed(&server, &["put", "/application", "other"]);

    let text = "db: {host: a, port: 1}\n";
    let difference = "--- /dev/null\n+++ /app/db/host\n@@ -0,0 +1 @@\n+a\n\\ No newline at end of file\n\
                      --- /dev/null\n+++ /app/db/port\n@@ -0,0 +1 @@\n+1\n\\ No newline at end of file\n";
    let deleted = "--- /app/old\n+++ /dev/null\n@@ -1 +0,0 @@\n-1\n";
    let summary = "callboard: dry run: would write these changes (2 keys new)\n";
    assert_eq!(apply(text, &["/app", "--dry-run"]), output(2, difference, summary));
    assert_eq!(apply(text, &["/app"]), output(0, difference, "callboard: written: 2 keys new\n"));
    let same = output(0, "", "callboard: no differences\n");
    assert_eq!(apply(text, &["/app", "--dry-run"]), same);
    // Without FOLDER, the file's top-level folders are pruned.
    let text = format!("/app: {{{}}}", text.trim_end());
    assert_eq!(
        apply(&text, &["--prune"]),
        output(0, deleted, "callboard: written: 1 key deleted\n")
    );
    assert_eq!(apply(&text, &["--prune"]), same);
    let keys = printed(&server, &["get", "--prefix", "/", "--keys-only"]).replace("\n\n", "\n");
    assert_eq!(keys, "/app/db/host\n/app/db/port\n/app/running\n/application\n");

    for (text, options, message) in [
        ("db: 1", &[][..], "app.yaml: db is not a full key"),
        ("", &["/app", "--prune"], "app.yaml has no keys, so --prune would delete everything"),
        ("a: 1\n---\nb: 1", &["/app"], "app.yaml, line 2, column 1: a second YAML document"),
        ("/x/y: 1", &["--prune"], "--prune requires a folder"),
    ] {
        let rejected = apply(text, options);
        assert!(rejected.stderr.starts_with(&format!("callboard: {message}")), "{rejected:?}");
        assert!(rejected.status != 0 && rejected.status != 2 && rejected.stdout.is_empty());
    }
}

#[test]
fn flat_files_survive_a_round_trip() {
    let server = Server::start(&[]);
    for (name, text) in [
        (".env.production", "GREETING='Note: closed'\nport=80\n"),
        ("app.properties", "mail.host=caf\\u00E9\n"),
    ] {
        let (path, folder) = (server.dir().join(name), format!("/{name}/"));
        fs::write(&path, text).unwrap();
        assert_eq!(run(&server, &["import", &folder, name]).status, 0);
        fs::remove_file(&path).unwrap();
        printed(&server, &["export", &folder, name]);
        assert_eq!(fs::read_to_string(&path).unwrap(), text);
    }
    let piped = run_with_input(&server, &["import", "/c/", "-"], "GREETING=Note: closed\n");
    assert!(piped.status == 3 && piped.stderr.contains("specify --format env"), "{piped:?}");
}

#[test]
fn file_and_folder_are_accepted_in_either_order() {
    let server = Server::start(&[]);
    fs::write(server.dir().join("app.yaml"), "a: 1").unwrap();
    fs::create_dir(server.dir().join("files")).unwrap();
    fs::write(server.dir().join("files/a"), "1").unwrap();
    // Like `/app` in a container, this folder is also a local directory.
    let local = format!("{}/files", server.dir().display());
    for command in ["import", "apply"] {
        for (source, folder) in
            [("app.yaml", "/app"), ("app.yaml", &local), ("-", "app"), ("./files", "/app/")]
        {
            for args in [[command, source, folder], [command, folder, source]] {
                let output = run_with_input(&server, &args, "a: 1");
                assert_eq!(output.status, 0, "{args:?}: {output:?}");
                assert_eq!(
                    printed(&server, &["get", "--prefix", ""]),
                    format!("{}/a\n1\n", folder.trim_end_matches('/'))
                );
                printed(&server, &["del", "--prefix", ""]);
            }
        }
    }
    // A mistyped source never causes the folder to be read as a directory.
    for source in ["typo.yaml", "typo/"] {
        let message = rejected(&server, &["import", &local, source]);
        assert!(message.starts_with(&format!("callboard: {source}: No such file")), "{message}");
    }
}

#[test]
fn dumps_keep_their_full_keys() {
    let server = Server::start(&[]);
    printed(&server, &["put", "/app/color", "green"]);
    let etcd = printed(&server, &["get", "--prefix", "/app/", "-w=json"]);
    let consul = r#"[{"key": "app/color", "flags": 0, "value": "Z3JlZW4="}]"#;
    for (dump, args, key) in [
        (&*etcd, &["import", "", "-"][..], "/app/color"),
        (&etcd, &["import", "/app/", "-"], "/app/color"),
        (&etcd, &["import", "/copy/", "-"], "/copy/app/color"),
        (consul, &["import", "/", "-"], "/app/color"),
        (consul, &["apply", "-"], "app/color"),
    ] {
        printed(&server, &["del", "--prefix", ""]);
        assert_eq!(run_with_input(&server, args, dump).status, 0, "{args:?}");
        assert_eq!(printed(&server, &["get", "--prefix", ""]), format!("{key}\ngreen\n"));
    }
}

#[test]
fn a_redirected_descriptor_is_appended_to() {
    let session = "\
$ callboard put /app/x 1; echo text >template
OK
$ { echo first; callboard export /app/ /dev/stdout --format yaml; echo second; } >out
$ callboard render --once template /dev/fd/3 3>>out
$ callboard snapshot save /dev/fd/3 3>>out; head -6 out
first
# Exported by Callboard. Incomplete without the closing comment below.
x: 1
# End of the export.
second
text
";
    check_session(&Server::start(&[]), session);
}

#[test]
fn exported_files_keep_their_readers() {
    if !rustix::process::geteuid().is_root() {
        fail_prerequisite("requires root, to create files of other users");
    }
    // Without capabilities, root is an ordinary user.
    let session = "\
$ callboard put /app/x.yaml 1; mkdir out
OK
$ check() {
>   echo old >out/x.yaml; chown $1 out/x.yaml; chmod $2 out/x.yaml
>   setpriv --bounding-set=-all --inh-caps=-all callboard export /app/ $3
>   echo $(stat -c '%u:%g %a' out/x.yaml; cat out/x.yaml)
> }
> check 0:33 644 out/x.yaml; check 0:33 640 out/x.yaml; check 33:0 660 out/
> check 33:33 664 out/x.yaml; check 33:33 640 out/x.yaml
0:0 644 x.yaml: 1
0:33 640 x.yaml: 1
33:0 660 1
0:0 644 x.yaml: 1
callboard: out/x.yaml: cannot overwrite the file, or keep its owner and group
33:33 640 old
";
    check_session(&Server::start(&[]), session);
}

#[test]
fn new_files_are_private_if_the_command_has_credentials() {
    let session = "\
$ callboard put /app/db/password x; echo text >template; callboard user add root:pw; callboard auth enable
OK
User root created
Authentication Enabled
$ cat >write <<'END'
> umask $1; mkdir -p $2; cd $2; shift 2
> callboard render --once ../template conf $@
> callboard export /app/ app.yaml $@; callboard export /app/ files/ $@
> echo $(stat -c %a conf app.yaml files files/db files/db/*)
> END
$ sh write 022 a --user=root:pw
callboard: wrote conf
callboard: only this user can read conf, because its keys were read with credentials; --mode sets other permissions
600 600 700 700 600
$ sh write 077 b --user=root:pw --mode=0640
callboard: wrote conf
640 640 750 750 640
$ callboard put /app/db/password y --user=root:pw; callboard put /app/db/user y --user=root:pw; echo other >template
OK
OK
$ sh write 022 b --user=root:pw
callboard: wrote conf
640 640 750 750 640 600
$ sh write 022 b --user=root:pw --mode=0644
callboard: wrote conf
644 644 750 750 644 644
$ callboard export /app/ --mode=0600
callboard: --mode needs a regular file
[exit status 128]
$ callboard auth disable --user=root:pw; sh write 022 c
Authentication Disabled
callboard: wrote conf
644 644 755 755 644 644
";
    check_session(&Server::start(&["--bcrypt-cost=4"]), session);
}

#[test]
fn a_second_file_is_not_taken_for_the_folder() {
    let server = Server::start(&[]);
    for name in ["base.yaml", "prod.yaml", "notes"] {
        fs::write(server.dir().join(name), "/app/workers: 8").unwrap();
    }
    for second in ["prod.yaml", "notes", "misspelled.yaml"] {
        for args in [["apply", "base.yaml", second], ["import", second, "base.yaml"]] {
            let output = run(&server, &args);
            assert!(output.status == 128 && output.stderr.contains("names a file"), "{output:?}");
        }
    }
    assert_eq!(run(&server, &["get", "", "--prefix"]).stdout, "");
    assert_eq!(run(&server, &["apply", "base.yaml", "prod.yaml/"]).status, 0);
}

#[test]
fn a_doubtful_file_is_stored_only_on_request() {
    let server = Server::start(&[]);
    for (name, text) in [
        ("variable.env", "URL=postgres://app:${PASSWORD}@db\n"),
        ("profiles.properties", "db=test\n#---\nspring.config.activate.on-profile=prod\ndb=prod\n"),
        ("quotes.properties", "db=\"prod\"\n"),
    ] {
        fs::write(server.dir().join(name), text).unwrap();
        for command in ["apply", "import"] {
            let output = run(&server, &[command, name, "/app/"]);
            assert!(output.status == 3 && output.stderr.contains("--as-written"), "{output:?}");
        }
        assert_eq!(printed(&server, &["get", "/app/", "--prefix"]), "");
        assert_eq!(run(&server, &["apply", name, "/accepted/", "--as-written"]).status, 0);
    }
    fs::write(server.dir().join("merged.env"), "A=1\nA='${B}'\n").unwrap();
    assert_eq!(run(&server, &["apply", "merged.env", "/app/"]).status, 0);
}
