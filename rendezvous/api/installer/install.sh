# Install or upgrade a Task swarm worker, and start it.
#
# The line that the root prints runs this only if it has the expected digest. $0 is the root's URL, and the arguments
# are the join link and the worker's options.

fail() {
    printf 'error: %s\n' "$1" >&2
    shift
    for hint; do printf '       %s\n' "$hint" >&2; done
    exit 1
}

choose_python() {
    system=$(uname -sm)
    # Under Rosetta, uname reports an Intel processor.
    if [ "$system" = "Darwin x86_64" ] && [ "$(sysctl -n hw.optional.arm64 2>/dev/null)" = 1 ]; then
        system="Darwin arm64"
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

# Arguments: a title, a path on the root, a file, and a hint.
download() {
    echo "Downloading $1..."
    curl -fsSkg -o "$3" "$root$2"
    case $? in
        0) ;;
        22) fail "the root does not serve $1" "$4" ;;
        23) fail "cannot write to $home" "free some disk space, and run the line again" ;;
        *) fail "the download of $1 failed" "run the line again" ;;
    esac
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
    download Python "/install/python/$python_sha256" "$archive" "ask the operator to check the root's log"
    gzip -dc <"$archive" 2>/dev/null | verify Python "$python_sha256" || exit
    mkdir "$temporary/$python_name" || exit
    gzip -dc <"$archive" | (cd "$temporary/$python_name" && tar -xof - 2>/dev/null) ||
        fail "cannot unpack Python in $home" "free some disk space, and run the line again"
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
home=${XDG_DATA_HOME:-${HOME:?}/.local/share}/task-swarm/worker-program
case $home in /*) ;; *) fail "HOME and XDG_DATA_HOME must be absolute paths" ;; esac
printf '%s\n' \
    "This installs a Task swarm worker from $root" \
    "It trusts that root's operator with your account: the software is their copy." \
    "The worker fetches web pages for their swarm over your connection, and talks to" \
    "its other workers. It runs their programs only with --accept-code." \
    "Press Ctrl-C to stop. The installation needs no root privileges, and goes in:" \
    "  $home"
for program in gzip tar; do
    command -v "$program" >/dev/null || fail "$program is not installed"
done
choose_python
python_name=python-$(printf %.12s "$python_sha256")
# The temporary directory is also a lock, which works across the hosts that share a home.
temporary=$home/tmp
if ! (umask 077 && mkdir -p "$home" && mkdir "$temporary" 2>/dev/null); then
    [ ! -d "$temporary" ] || fail "another installation is running" "if it was killed, remove $temporary"
    fail "cannot write to $home" "free some disk space, or set XDG_DATA_HOME to another directory"
fi
trap clean_up EXIT
trap 'exit 130' HUP INT TERM

wheel=$temporary/{{wheel}}
download "the worker" "/wheels/{{wheel}}" "$wheel" "ask the operator for a new line"
verify "the worker" {{wheel-sha256}} <"$wheel"
"$home/$python_name/bin/python3" -I -c 'import ssl' 2>/dev/null || install_python
"$home/$python_name/bin/python3" -I -X utf8 -c \
    'import sys; sys.path.insert(0, sys.argv[2]); from swarm.installer.install import main; main()' \
    "$home" "$wheel" || exit
trap - EXIT HUP INT TERM
rm -rf "$temporary"
exec "$home/swarm-worker" after-install "$@"
