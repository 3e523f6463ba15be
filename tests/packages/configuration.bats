#!/usr/bin/env bats
# What dpkg does with the daemons' configuration files. The packages here have only that file and the maintainer
# scripts; `make check-systemd` upgrades the complete ones.

load ../lib/common
load ../lib/expect

DAEMONS=(kvcored kvproxy kvsentinel)

setup() {
    setup_kvfs
    is_long
    type dpkg dpkg-deb || skip "dpkg is not installed"
    cd "$T"
    mkdir -p root/var/lib/dpkg
}

run_dpkg() {
    PATH=$PATH:/usr/sbin:/sbin dpkg --root="$T/root" --log="$T/dpkg.log" --force-script-chrootless --force-not-root \
        --force-unsafe-io "$@" </dev/null
}

# install_version VERSION: each version has another default file. Version 0 has the layout of release 0.3.0.
install_version() {
    local name dir package
    for name in "${DAEMONS[@]}"; do
        package=$name-$1
        dir=$(awk -v file="etc/kvfs/$name.conf" '$1 == file { print $2 }' "$KV_TOP/debian/$name.install")
        [ "$1" != 0 ] && [ -n "$dir" ] || dir=etc/kvfs
        install -d "$package"/{DEBIAN,"$dir","$(<"$KV_TOP/debian/$name.dirs")"}
        echo "# version $1" >"$package/$dir/$name.conf"
        printf '%s\n' "Package: $name" "Version: $1" 'Architecture: all' 'Maintainer: none' 'Description: none' \
            >"$package/DEBIAN/control"
        [ "$dir" != etc/kvfs ] || echo "/$dir/$name.conf" >"$package/DEBIAN/conffiles" # as debhelper does
        [ "$1" = 0 ] || for script in postinst postrm; do
            install "$KV_TOP/debian/$name.$script" "$package/DEBIAN/$script"
        done
        dpkg-deb -Znone --root-owner-group --build "$package"
    done
    run_dpkg --install ./*-"$1".deb
}

edit_files() { for name in "${DAEMONS[@]}"; do echo edited >"root/etc/kvfs/$name.conf"; done; }
files_are() { for name in "${DAEMONS[@]}"; do is "$1" cat "root/etc/kvfs/$name.conf"; done; }

@test "an upgrade keeps edited files and asks nothing, and only a purge removes them" {
    install_version 1
    files_are '# version 1'
    edit_files
    install_version 2
    run_dpkg --remove "${DAEMONS[@]}"
    files_are edited
    run_dpkg --purge "${DAEMONS[@]}"
    [ ! -e root/etc/kvfs ]
}

@test "an upgrade from 0.3.0 keeps its edited conffiles, and restores no deleted one" {
    install_version 0
    edit_files
    install_version 1
    files_are edited
    rm root/etc/kvfs/kvcored.conf
    install_version 2
    [ ! -e root/etc/kvfs/kvcored.conf ]
}

@test "the first installation keeps existing files" {
    mkdir -p root/etc/kvfs
    edit_files
    install_version 1
    files_are edited
}
