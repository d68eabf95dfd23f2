# shellcheck shell=bash
# Installs Debian into a directory, and runs commands there. Needs root.

# install_debian RELEASE ROOT [OPTION...]: installs a minimal system from this host's mirror.
install_debian() {
    local mirror
    # shellcheck disable=SC2016 # A field of apt.
    mirror="$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)"
    unshare --mount debootstrap --variant=minbase "${@:3}" "$1" "$2" ${mirror:+"$mirror"}
    rm "$2"/var/cache/apt/archives/*.deb
}

# install_with_user RELEASE DIRECTORY: replaces the directory. Its system, DIRECTORY/root, has an account `user` with sudo.
install_with_user() {
    local root="$2/root" certificates=/etc/ssl/certs/ca-certificates.crt
    scripts/install debian
    rm -rf --one-file-system "$2"
    mkdir -p "$root"
    # The system's user may become root, so the host's users must not reach it.
    chmod 700 "$2"
    install_debian "$1" "$root" --include=sudo,ca-certificates
    # Like a container image, it has no package lists.
    rm "$root"/var/lib/apt/lists/*_*
    cp /etc/hosts "$root/etc"
    install -D -m 644 "${SSL_CERT_FILE:-$certificates}" "$root/usr/local/share/ca-certificates/host.crt"
    chroot "$root" update-ca-certificates
    chroot "$root" useradd --create-home user
    printf '%s\n' 'Defaults !fqdn' 'user ALL=(ALL) NOPASSWD: ALL' >"$root/etc/sudoers.d/user"
}

# run_as_user ROOT DIRECTORY COMMAND: gives the directory to `user`, and runs the command there. Its mounts and
# processes end with it.
run_as_user() {
    # Unlike chroot, pivot_root lets the user create namespaces, as Chromium and some tests do.
    # shellcheck disable=SC2016 # Expanded by the inner shell.
    unshare --mount --pid --fork --kill-child bash -ec '
        mount --bind "$0" "$0"
        cd "$0"
        mount -t proc proc proc
        mount --rbind /dev dev
        mount --rbind /sys sys
        pivot_root . mnt
        umount --lazy /mnt
        cd "$1"
        chown -R user: .
        setpriv --reuid user --regid user --init-groups --reset-env env LANG=C.UTF-8 bash -c "$2"
        exit' "$@"
}
