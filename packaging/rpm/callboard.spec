# Packages the files that packaging/build has staged in files_dir. That script also defines
# package_version.
Name: callboard
Version: %{package_version}
Release: 1
Summary: Replicated key-value store that replaces etcd
License: Apache-2.0
Requires(pre): shadow-utils
Requires(post): coreutils

# The examples' interpreters are not dependencies.
%global __requires_exclude_from ^/usr/share/callboard/examples/

%description
Callboard is a linearizable key-value store for configuration and service
discovery. Clients of etcd's v2 and v3 APIs connect without changes, and it
accepts etcd's flags, environment variables and configuration files.

The callboard binary is both the server and the command-line client.

%install
cp -a %{files_dir}/. %{buildroot}

%files
%defattr(-, root, root)
%dir /etc/callboard
# Created by the first installation, and never changed by an upgrade.
%ghost %config(noreplace) %attr(0644, root, root) /etc/callboard/callboard.toml
%ghost %config(noreplace) %attr(0644, root, root) /etc/default/callboard
/usr/share/callboard
/usr/bin/callboard
/usr/lib/systemd/system/callboard.service
/usr/share/bash-completion/completions/callboard
/usr/share/fish/vendor_completions.d/callboard.fish
/usr/share/zsh/site-functions/_callboard
%doc /usr/share/doc/callboard
%doc /usr/share/man/man1/callboard*

%pre
getent group callboard > /dev/null || groupadd --system callboard
getent passwd callboard > /dev/null ||
    useradd --system --gid callboard --home-dir /var/lib/callboard --no-create-home --shell /sbin/nologin callboard

%post
# $1 is the number of installed versions: 2 during an upgrade.
if [ "$1" -eq 1 ]; then
    toml=/etc/callboard/callboard.toml
    [ -e $toml ] || install -D -m 0644 /usr/share/callboard/service.toml $toml
    if [ ! -e /etc/default/callboard ]; then
        install -D -m 0644 /usr/share/callboard/default /etc/default/callboard
        # A file that was already there must not replace the variables.
        grep -q '^merge-with-flags *= *true' $toml ||
            sed -i 's/^ETCD_CONFIG_FILE=/#&/' /etc/default/callboard
    fi
fi
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
    # The restart blocks until the member is serving again. It skips a member that has failed before.
    if [ "$1" -gt 1 ] &&
        { ! systemctl try-restart callboard.service || systemctl is-failed --quiet callboard.service; }; then
        cat >&2 <<'END'
WARNING: The Callboard member on this host is NOT RUNNING, although the package is installed.
WARNING: Do not upgrade or restart another member: the cluster could lose its quorum.
WARNING: For the reason, see: journalctl -u callboard
WARNING: To automate upgrades safely, see /usr/share/callboard/docs/ansible.md.
END
    fi
fi
# The first startup bootstraps a cluster, after which ETCD_INITIAL_* has no effect, so it is left to
# the administrator.
if [ "$1" -eq 1 ]; then
    echo "Callboard is not running yet. Configure it in /etc/default/callboard, then run:"
    echo "  systemctl enable --now callboard"
    echo "In a new cluster, that command waits for the other members. If a script or a tool handles"
    echo "one host at a time, add --no-block; see /usr/share/callboard/docs/ansible.md."
    echo "For a cluster with TLS and users, follow /usr/share/callboard/docs/clustering.md instead."
    echo "To replace an etcd on this host, follow /usr/share/callboard/docs/migrate-systemd.md."
    echo "The manual begins at /usr/share/callboard/docs/introduction.md."
fi

%preun
if [ "$1" -eq 0 ] && [ -d /run/systemd/system ]; then
    systemctl disable --now callboard.service
fi

%postun
if [ "$1" -eq 0 ]; then
    if [ -d /run/systemd/system ]; then
        systemctl daemon-reload
    fi
    # A member that still has its data writes this record again.
    rm -rf /var/lib/callboard-founded
    if [ -d /var/lib/callboard ]; then
        echo "The data in /var/lib/callboard was kept. Delete it manually if it is no longer needed."
    fi
fi
