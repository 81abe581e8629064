#!/bin/bash
# Usage: machines.sh BINARIES, as the first process of new PID, mount and network namespaces.
#
# Runs the machines m1 to m3 at 10.0.0.1 to 10.0.0.3, set up as the package leaves them. They share
# /mnt and the working directory. Each line of the input names a machine and a script. That
# machine's shell runs the script, and writes SCRIPT.output and then SCRIPT.status.
set -eu

machine() {
    set -eu
    hostname "$1"
    mkdir "/run/$1/state"
    cp -a /etc "/run/$1/etc"
    mount --bind "/run/$1/etc" /etc
    mount --bind "/run/$1/state" /run/systemd/system
    mkdir "$1"
    mount --bind "$1" /var/lib
    rm -rf /etc/etcdd
    mkdir /etc/etcdd
    sed -i '/^etcdd:/d' /etc/passwd /etc/group
    echo 'etcdd:x:379:379::/var/lib/etcdd:/bin/false' >> /etc/passwd
    echo 'etcdd:x:379:' >> /etc/group
    cd home
    set +eu -o pipefail
    while read -r script <&3; do
        source "$script" < /dev/null >> "$script.output" 2>&1
        echo $? > "$script.status"
    done 3<> "/run/$1/input"
}
export -f machine

mount -t tmpfs -o mode=755 tmpfs /run
mkdir -p /run/bin /run/systemd/system home shared
cp "$(dirname "$0")/systemctl" /run/bin
mount --bind "$1" /usr/local/bin
mount --bind shared /mnt
export PATH=/run/bin:/usr/local/bin:/usr/sbin:/usr/bin HOME=$PWD/home

ip link add switch up type bridge
for number in 1 2 3; do
    name=m$number
    ip netns add "$name"
    ip link add "$name" up master switch type veth peer name eth0 netns "$name"
    ip -n "$name" address add "10.0.0.$number/24" dev eth0
    ip -n "$name" link set lo up
    ip -n "$name" link set eth0 up
    ip -n "$name" route add default dev eth0
    mkdir "/run/$name"
    mkfifo "/run/$name/input"
    nsenter --net="/run/netns/$name" unshare --mount --uts bash -c "machine $name" &
done

while read -r name script; do
    echo "$script" > "/run/$name/input"
done
