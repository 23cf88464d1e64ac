# shellcheck shell=bash
# Hosts for packaging/test-cluster: Debian containers with systemd, sshd and sudo, at 10.0.0.N.
# The caller has mount, network and PID namespaces, and sets $system and $work.

# Creates the network, the shared backup directory, and the workstation's SSH configuration.
prepare_hosts() {
    mount -t tmpfs tmpfs /run
    ip link set lo up
    ip link add lan type bridge
    ip address add 10.0.0.100/24 dev lan
    ip link set lan up
    mkdir "$work"/{ssh,packages}
    mkdir -m 0777 "$work/backup"
    ssh-keygen -q -t ed25519 -N '' -f "$work/ssh/key"
    cat > "$work/ssh/ssh_config" <<END
User ops
IdentityFile $work/ssh/key
UserKnownHostsFile $work/ssh/known_hosts
KexAlgorithms curve25519-sha256
BatchMode yes
END
    echo "* $(cat "$system/etc/ssh/ssh_host_ed25519_key.pub")" > "$work/ssh/known_hosts"
    mount --bind "$work/ssh/ssh_config" /etc/ssh/ssh_config
}

# Runs a shell command as root on a host: on N COMMAND
on() { ssh "10.0.0.$1" sudo sh -ec "$(printf %q "$2")"; }

# Prints this process's directories in the cgroup hierarchies that systemd manages.
own_cgroups() {
    findmnt --noheadings --list --types cgroup2 --output TARGET |
        sed "s|\$|$(sed -n 's/^0:://p' /proc/self/cgroup)|"
    sed -n 's|^[0-9]*:name=systemd:|/sys/fs/cgroup/systemd|p' /proc/self/cgroup
}

# Boots hosts with new disks, and installs a package unless it is `none`: new_hosts PACKAGE N...
new_hosts() {
    local package=$1 n disk
    shift
    for n; do
        disk=$(mktemp -d "$work/host$n-XXX")
        mount -t tmpfs tmpfs "$disk"
        mkdir "$disk"/{upper,work,root}
        mount -t overlay overlay -o "lowerdir=$system,upperdir=$disk/upper,workdir=$disk/work" "$disk/root"
        echo "127.0.0.1 localhost host$n" > "$disk/root/etc/hosts"
        echo "host$n" > "$disk/root/etc/hostname"
        echo 'ops ALL=(ALL) NOPASSWD: ALL' > "$disk/root/etc/sudoers.d/ops"
        chroot "$disk/root" useradd --create-home --shell /bin/bash ops
        install -D -m 0644 "$work/ssh/key.pub" "$disk/root/home/ops/.ssh/authorized_keys"
        ln -sf /dev/null "$disk/root/etc/systemd/system/etcd.service"
        if [ ! -e "/run/netns/host$n" ]; then
            ip netns add "host$n"
            ip link add "host$n" master lan up type veth peer name eth0 netns "host$n"
            ip -n "host$n" address add "10.0.0.$n/24" dev eth0
            ip -n "host$n" link set eth0 up
            ip -n "host$n" link set lo up
        fi
        host_disks[n]=$disk
        boot_host "$n"
    done
    for n; do
        eventually "on $n true"
        [ "$package" = none ] || on "$n" "dpkg --install /packages/$package/*.deb" > /dev/null
    done
}

# Boots a host from its disk: boot_host N
boot_host() {
    local n=$1 disk=${host_disks[$1]} group
    (
        # Each systemd needs a separate cgroup.
        for group in $(own_cgroups); do
            mkdir -p "$group/${work##*/}/${disk##*/}"
            echo $BASHPID > "$group/${work##*/}/${disk##*/}/cgroup.procs"
        done
        exec systemd-nspawn --quiet --boot --register=no --keep-unit --console=pipe \
            --directory "$disk/root" --machine "host$n" --network-namespace-path "/run/netns/host$n" \
            --bind "$work/backup:/mnt/backup" --bind-ro "$work/packages:/packages"
    ) &> "$work/host$n.log" < /dev/null &
    host_pids[n]=$!
}

# Cuts the power of hosts: lose_hosts N...
lose_hosts() {
    local n
    for n; do
        pkill -KILL --parent "${host_pids[n]}"
        wait "${host_pids[n]}" || true
        unset "host_pids[$n]"
    done
}
