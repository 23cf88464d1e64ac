"""Issues the certificates of the members and the clients."""

import subprocess

# etcd's JSON gateway rejects certificates with a common name, so those for passwords have none.
SUBJECTS = {
    "member": "/CN=member",
    "root": "/CN=root",
    "certificate": "/CN=app",
    "password": "/O=app",
}


def create(directory, name, subject, *options):
    command = "openssl req -x509 -config /dev/null -noenc -newkey ec".split()
    command += ["-pkeyopt", "ec_paramgen_curve:P-256", "-subj", subject, *options]
    command += ["-keyout", f"{name}.key", "-out", f"{name}.crt"]
    subprocess.run(command, cwd=directory, check=True, capture_output=True)


def create_ca(directory):
    extensions = ["-addext", "basicConstraints=critical,CA:TRUE", "-addext", "keyUsage=keyCertSign"]
    create(directory, "ca", "/CN=ca", *extensions)


def issue_all(directory):
    """Writes each certificate with a new key to NAME.pem, which replaces both atomically."""
    for name, subject in SUBJECTS.items():
        addresses = "subjectAltName=IP:127.0.0.1,DNS:localhost"
        create(directory, name, subject, "-CA", "ca.crt", "-CAkey", "ca.key", "-addext", addresses)
        new = directory / "new.pem"
        new.write_text("".join((directory / f"{name}.{it}").read_text() for it in ["crt", "key"]))
        new.chmod(0o600)
        new.replace(directory / f"{name}.pem")
