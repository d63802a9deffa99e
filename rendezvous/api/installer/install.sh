# Install or upgrade a Task swarm worker, and start it.
#
# The line that the root prints runs this only if it has the expected digest. $0 is the root's URL, and the arguments
# are the join link and the worker's options.

fail() {
    printf 'error: %s\n' "$1" >&2
    shift
    for hint; do
        printf '%s\n' "$hint" | while IFS= read -r text; do printf '       %s\n' "$text" >&2; done
    done
    exit 1
}

choose_python() {
    system=$(uname -sm)
    # Under Rosetta, uname reports an Intel processor.
    if [ "$system" = "Darwin x86_64" ] && [ "$(sysctl -n hw.optional.arm64 2>/dev/null)" = 1 ]; then
        system="Darwin arm64"
    fi
    # uname describes the kernel, and 32-bit Raspberry Pi OS has a 64-bit kernel.
    if [ "$(getconf LONG_BIT 2>/dev/null)" = 32 ]; then
        fail "this installer needs a 64-bit system, and this one is 32-bit" "install a 64-bit operating system"
    fi
    case $system in
        "Linux x86_64") python_sha256={{linux-64}} ;;
        "Linux aarch64") python_sha256={{linux-aarch64}} ;;
        "Darwin arm64") python_sha256={{osx-arm64}} ;;
        *) fail "this installer does not support $system" "for other ways to install, see docs/installation.md" ;;
    esac
    case $system/$(getconf GNU_LIBC_VERSION 2>/dev/null || ldd --version 2>&1) in
        Linux*musl* | Linux*"/glibc 2.1"[0-9] | Linux*"/glibc 2.2"[0-7])
            fail "this installer needs glibc 2.28 or later" "for other ways to install, see docs/installation.md" ;;
    esac
}

# Succeed if the worker's options ask for a sandbox.
needs_sandbox() {
    accepts_code=${SWARM_ACCEPT_CODE:-off}
    sandbox=${SWARM_SANDBOX:-on}
    previous=
    for word; do
        case "$previous $word" in
            "--sandbox "[!-]*) sandbox=$word ;;
            "--accept-code "[!-]*) accepts_code=$word ;;
        esac
        case $word in
            --sandbox=*) sandbox=${word#*=} ;;
            --accept-code=*) accepts_code=${word#*=} ;;
            --accept-code | --accept-code-from*) accepts_code=on ;;
        esac
        previous=$word
    done
    [ "$accepts_code" = on ] && [ "$sandbox" = on ]
}

# Arguments: a file below /proc/sys, and a value.
has_setting() {
    grep -qsx "$2" "/proc/sys/$1"
}

fail_sandbox() {
    fail "sent code needs a sandbox, and this system forbids its namespaces" "$@"
}

# Only a failed attempt counts, because the settings have exceptions. They then name the cause.
check_namespaces() {
    command -v unshare >/dev/null || return 0
    cause=$(unshare -Urpf --mount-proc /bin/sh -c : 2>&1) && return
    # AppArmor may allow namespaces for the system's bubblewrap alone.
    bwrap --unshare-user --unshare-pid --ro-bind / / --proc /proc /bin/sh -c : 2>/dev/null && return
    if has_setting user/max_user_namespaces 0; then
        fail_sandbox "to allow them, run:" \
            "  echo user.max_user_namespaces=15000 |" \
            "    sudo tee /etc/sysctl.d/99-userns.conf && sudo sysctl --system"
    elif has_setting kernel/unprivileged_userns_clone 0; then
        fail_sandbox "to allow them, run:" \
            "  echo kernel.unprivileged_userns_clone=1 |" \
            "    sudo tee /etc/sysctl.d/99-userns-clone.conf && sudo sysctl --system"
    elif has_setting kernel/apparmor_restrict_unprivileged_userns 1 && ! grep -qs '^Seccomp:.2' /proc/self/status; then
        # A container shows its host's setting, but there its seccomp filter is the cause.
        if grep -Eqs {{apparmor-profile-pattern}} /etc/apparmor.d/*; then
            fail_sandbox {{apparmor-profile-remedy}}
        fi
        fail_sandbox {{apparmor-remedy}}
    fi
    fail_sandbox "$cause" "if this is a container, run the line outside it, or start it with these" \
        "options, which weaken its isolation:" \
        "  --security-opt seccomp=unconfined --security-opt apparmor=unconfined" \
        "  --security-opt systempaths=unconfined"
}

# The root's Python includes bubblewrap only for x86-64, because conda-forge has no other build.
check_bubblewrap() {
    [ "$system" = "Linux x86_64" ] || bwrap --help 2>&1 | grep -q -e --disable-userns ||
        fail "sent code needs bubblewrap 0.8 or later" \
            "the root supplies it only for x86-64, so install your system's package:" "  sudo apt install bubblewrap"
}

check_directory() {
    : >"$temporary/program" && chmod +x "$temporary/program" || exit
    "$temporary/program" 2>/dev/null ||
        fail "programs cannot run in $home" \
            "its file system is probably mounted with noexec" "set XDG_DATA_HOME to a directory on another one"
}

# Write the URL $u to standard output. Write to standard error only if that fails.
fetch() {
    { messages=$({ {{download}}; } 2>&1 >&3); } 3>&1 ||
        printf '%s\n' "${messages:-the download was interrupted}" | grep . | tail -n 2 >&2
}

# Arguments: a title, a path on the root, and a file.
download() {
    echo "Downloading $1..."
    u=$root$2
    # cat writes the file, because the snap of curl may not write in hidden directories.
    cause=$({ fetch | cat >"$3"; } 2>&1) ||
        fail "cannot write to $home" "$cause" "free some disk space, and run the line again"
    [ -z "$cause" ] ||
        fail "the download of $1 failed" "$cause" "run the line again, or ask the operator to check the root's log"
}

# Check the standard input. Arguments: a title and a digest.
verify() {
    case $( (sha256sum || shasum -a 256) 2>/dev/null) in
        "$2"*) ;;
        *) fail "the download of $1 was altered or damaged" "run the line again, or tell the swarm's operator" ;;
    esac
}

install_python() {
    archive=$temporary/python.tar.gz
    download Python "/install/python/$python_sha256" "$archive"
    gzip -dc <"$archive" 2>/dev/null | verify Python "$python_sha256" || exit
    mkdir "$temporary/$python_name" || exit
    cause=$(gzip -dc <"$archive" | (cd "$temporary/$python_name" && tar -xof - 2>&1)) ||
        fail "cannot unpack Python in $home" "$(printf '%s\n' "$cause" | head -n 1)" \
            "free some disk space, and run the line again"
    rm "$archive"
    rm -rf "${home:?}/$python_name"
    mv "$temporary/$python_name" "$home/" || exit
}

clean_up() {
    rm -rf "$temporary"
    if [ -e "$home/swarm-worker" ]; then
        echo "The installed worker is unchanged." >&2
    else
        rm -rf "$home"
        echo "Nothing was installed." >&2
    fi
}

root=$0
[ $# -gt 0 ] || fail "the line lacks its join link" "copy all of it, as one line"
[ -n "${XDG_DATA_HOME:-$HOME}" ] || fail "HOME is not set" "set it to this user's home directory"
home=${XDG_DATA_HOME:-$HOME/.local/share}/task-swarm/worker-program
case $home in /*) ;; *) fail "HOME and XDG_DATA_HOME must be absolute paths" ;; esac
printf '%s\n' \
    "This installs a Task swarm worker from $root" \
    "It trusts that root's operator with your account: the software is their copy." \
    "The worker talks to their swarm's other workers. Unless you pass --crawl off," \
    "it fetches web pages over your connection. It runs their programs only with" \
    "--accept-code." \
    "Press Ctrl-C to stop. The installation needs no root privileges, and goes in:" \
    "  $home"
for program in grep gzip tar; do
    command -v "$program" >/dev/null || fail "$program is not installed"
done
choose_python
if [ "$(uname -s)" = Linux ] && needs_sandbox "$@"; then
    check_namespaces
    check_bubblewrap
fi
python_name=python-$(printf %.12s "$python_sha256")
# The temporary directory is also a lock, which works across the hosts that share a home.
temporary=$home/tmp
if ! cause=$(umask 077 && mkdir -p "$home" 2>&1 && mkdir "$temporary" 2>&1); then
    [ ! -d "$temporary" ] || fail "another installation is running" "if it was killed, remove $temporary"
    fail "cannot write to $home" "$cause" "correct that, or set XDG_DATA_HOME to another directory"
fi
trap clean_up EXIT
trap 'exit 130' HUP INT TERM
check_directory

wheel=$temporary/{{wheel}}
download "the worker" "/wheels/{{wheel}}" "$wheel"
verify "the worker" {{wheel-sha256}} <"$wheel"
"$home/$python_name/bin/python3" -I -c 'import ssl' 2>/dev/null || install_python
"$home/$python_name/bin/python3" -I -X utf8 -c \
    'import sys; sys.path.insert(0, sys.argv[2]); from swarm.installer.install import main; main()' \
    "$home" "$wheel" || exit
trap - EXIT HUP INT TERM
rm -rf "$temporary"
exec "$home/swarm-worker" after-install "$@"
