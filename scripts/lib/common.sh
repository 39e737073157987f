# shellcheck shell=bash
# What scripts/test, scripts/demo and .ci/run share: install what is missing, then run as an account PostgreSQL accepts.
#
# PostgreSQL refuses to run as root, and a checkout or an interpreter of root may be unreadable for anybody else. So
# everything runs from a cache directory that the unprivileged account can read:
#   venv-<key>   the Python packages; <key> is made of their list and the interpreter
#   interpreter-<key>   a copy of Python, if the account cannot read the original
#   bin          programs taken out of their packages (consul, promtool)
#   servers      other versions of PostgreSQL, see servers.sh
#   tree-<key>   a copy of this checkout (src), and the commands `patroni` and `patronictl` of that copy (bin)
#   released-<version>  the program of each release, for the tests of an upgrade
#   durations    the duration of each test in the last runs
#   moto         an S3 server
#   patroni-<version>   Patroni from PyPI, for the comparisons with it
# Nothing is fetched when all of it is there already.

checkout=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
patroni_version=5.0.0
all_versions="9.6 10 11 12 13 14 16.13 16 17 18 19" # of PostgreSQL, beside the system's
umask 022

say() { printf '== %s\n' "$*" >&2; }

die() {
    printf 'error: %s\n' "$*" >&2
    exit 1
}

choose_tests() { # choose_tests ARGUMENT...: do these arguments of pytest say which tests to run?
    local argument
    for argument; do
        case $argument in
        tests | tests/* | ./tests* | "$checkout"/tests* | -k* | -m* | --pyargs | --lf | --last-failed) return 0 ;;
        esac
    done
    return 1
}

release_number() { sed -n 's/^RELEASE = "\(.*\)"$/\1/p' "$checkout/patroni_clone/__init__.py"; }

is_root() { [ "$(id -u)" = 0 ]; }

need_root_and_micromamba() {
    is_root || die "the tests on machines need root: run this command with sudo"
    command -v micromamba >/dev/null || die "micromamba is missing. Install it, because several servers come from conda-forge"
}

# Without udev, only root may open /dev/fuse. A command with this prefix gets a private copy with the usual permissions.
# shellcheck disable=SC2016 # The inner shell expands these.
with_fuse=(unshare --mount bash -ec 'place=$(mktemp -d); mount -t tmpfs tmpfs "$place"; mknod -m 666 "$place/fuse" c 10 229; '\
'mount --bind "$place/fuse" /dev/fuse; umount "$place"; rmdir "$place"; exec "$@"' -)

print_line() { echo "$1" "$(printf '%q ' "${@:2}")"; }

# The account that runs PostgreSQL: ourselves, or as root `postgres` (or `nobody` where that one does not exist).
account() {
    if ! is_root; then
        id -un
    elif id -u postgres >/dev/null 2>&1; then
        echo postgres
    else
        echo nobody
    fi
}

# As root, commands become that account's with setpriv: runuser, su and sudo stay in between, and kill what they run
# when they get a signal themselves.
as_account=()
if is_root; then
    as_account=(setpriv --reuid="$(account)" --regid="$(id -g "$(account)")" --init-groups --)
fi

# -- packages of the system

as_root() {
    if is_root; then
        "$@"
    elif command -v sudo >/dev/null && { sudo -n true 2>/dev/null || [ -t 0 ]; }; then
        sudo "$@"
    else
        return 1
    fi
}

apt_candidate() { # apt_candidate PACKAGE [PATTERN]: is there a version of it (that begins so)?
    # no pipe: a reader that has seen enough would end apt-cache by a signal, and the whole would count as a failure
    local wanted=${2:-[0-9]}
    # shellcheck disable=SC2053 # it is a pattern
    [[ $(apt-cache policy "$1" 2>/dev/null) == *"  Candidate: "$wanted* ]]
}

apt_refresh() {
    [ -z "${apt_refreshed:-}" ] || return 0
    apt_refreshed=yes
    say "refreshing the list of packages"
    local tries=150
    while ! as_root apt-get update >"$cache/apt.log" 2>&1; do
        # apt waits for the lock of its packages, but not for that of its lists: another run may be refreshing them
        if ! grep -q 'Could not get lock' "$cache/apt.log" || [ $((tries -= 1)) = 0 ]; then
            tail -n 5 "$cache/apt.log" >&2
            return 0
        fi
        sleep 2
    done
}

apt_install() {
    command -v apt-get >/dev/null || die "please install by hand, there is no apt-get here: $*"
    as_root true || die "please install as root (no sudo without a password here): apt-get install $*"
    say "installing: $*"
    local -a install=(env DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends
        -o DPkg::Lock::Timeout=300 "$@")
    as_root "${install[@]}" >"$cache/apt.log" 2>&1 && return 0
    apt_refresh
    as_root "${install[@]}" >"$cache/apt.log" 2>&1 && return 0
    tail -n 20 "$cache/apt.log" >&2
    die "could not install $* (log: $cache/apt.log)"
}

# The first of several names that this release knows.
apt_first_of() {
    local name
    for name in "$@"; do apt_candidate "$name" && echo "$name" && return 0; done
    apt_refresh
    for name in "$@"; do apt_candidate "$name" && echo "$name" && return 0; done
    die "this release has none of these packages: $*"
}

# Sets `postgresql_path` if the system has no PostgreSQL, but PATH has one, as in a conda environment.
postgresql_installed() {
    local program
    compgen -G '/usr/lib/postgresql/*/bin/postgres' >/dev/null || compgen -G '/usr/pgsql-*/bin/postgres' >/dev/null && return 0
    program=$(realpath -e "$(command -v postgres)" 2>/dev/null) && "${as_account[@]}" env "$program" --version >/dev/null 2>&1 &&
        postgresql_path=${program%/*}
}

need_postgresql() {
    postgresql_installed && return 0
    if ! [ -e /etc/postgresql-common/createcluster.conf ]; then
        apt_install postgresql-common
        # the tests make their own servers: a fresh installation needs none beside them
        as_root sh -c 'echo "create_main_cluster = false" >>/etc/postgresql-common/createcluster.conf'
    fi
    apt_install postgresql
    postgresql_installed || die "PostgreSQL was installed, but its programs are not where they are looked for"
}

need_program() { # need_program PROGRAM PACKAGE...: the first package that exists brings it
    command -v "$1" >/dev/null || [ -x "/usr/sbin/$1" ] && return 0
    local package
    package=$(apt_first_of "${@:2}")
    apt_install "$package"
}

need_zookeeper() { # the library holds the server; the package `zookeeper` would bring a desktop's Java with it
    [ -e /usr/share/java/zookeeper.jar ] && command -v java >/dev/null && return 0
    apt_install libzookeeper-java default-jre-headless
}

# Programs of other releases of Debian are taken out of their packages, from the mirror that apt uses. Nothing of them is
# installed, and no source is added to the system.
debian_mirror() {
    # shellcheck disable=SC2016 # apt fills these in
    apt-get indextargets --format '$(ORIGIN) $(LABEL) $(COMPONENT) $(REPO_URI)' 2>/dev/null |
        sed -n 's/^Debian Debian main //p' | sed -n 1p
}

# Sets `apt`: options with which apt-get and apt-cache see only these releases. Called in a directory of its own.
debian_suites() { # debian_suites SUITE...
    local mirror where suite
    where=$PWD/apt-$(IFS=- && echo "$*")
    apt=(-o Dir::Etc::sourcelist="$where/sources.list" -o Dir::Etc::sourceparts="$where/parts"
        -o Dir::State::lists="$where/lists" -o Dir::State::status=/dev/null -o Dir::Cache="$where"
        -o APT::Install-Recommends=false)
    [ ! -d "$where" ] || return 0
    mirror=$(debian_mirror) || true
    if [ -z "$mirror" ]; then
        apt_refresh || true
        mirror=$(debian_mirror) || true
    fi
    if [ -z "$mirror" ]; then
        say "this system's apt has no mirror of Debian"
        return 1
    fi
    mkdir -p "$where/lists/partial" "$where/parts"
    for suite in "$@"; do
        printf 'deb [signed-by=%s] %s %s main\n' /usr/share/keyrings/debian-archive-keyring.gpg "$mirror" "$suite"
    done >"$where/sources.list"
    apt-get "${apt[@]}" update >&2
}

from_conda() { # from_conda NAME PACKAGE...: installs packages of conda-forge into $cache/NAME
    local prefix=$cache/$1
    [ ! -e "$prefix/complete" ] || return 0
    command -v micromamba >/dev/null || die "$1 comes from conda-forge, which needs micromamba on PATH"
    say "fetching $1 from conda-forge"
    rm -rf "$prefix"
    micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge "${@:2}" \
        >"$prefix.log" 2>&1 </dev/null || die "could not fetch $1 (log: $prefix.log)"
    mkdir -p "$cache/bin"
    chmod -R a+rX "$prefix"
    touch "$prefix/complete"
}

need_unpacked() { # need_unpacked PROGRAM PACKAGE [SUITE]: the program alone, out of its package; after `prepare`
    command -v "$1" >/dev/null || [ -x "$cache/bin/$1" ] && return 0
    local new
    local -a apt=()
    say "fetching $1"
    new=$(mktemp -d "$cache/new.XXXXXX")
    if ! (cd "$new" && { apt_candidate "$2" || { [ $# = 3 ] && debian_suites "$3"; }; } && apt-get "${apt[@]}" download "$2" &&
        dpkg-deb --fsys-tarfile "$2"_*.deb | tar -xf - --wildcards "./usr/*bin/$1") >"$cache/$1.log" 2>&1; then
        tail -n 5 "$cache/$1.log" >&2
        rm -rf "$new"
        die "could not fetch $1: please install it by hand (log: $cache/$1.log)"
    fi
    mkdir -p "$cache/bin"
    mv "$new"/usr/*bin/"$1" "$cache/bin/$1"
    chmod 755 "$cache/bin/$1"
    rm -rf "$new"
}

need_consul() { # Ubuntu 22.04 has it. Debian had it last in bullseye, which the mirrors will remove.
    (need_unpacked consul consul bullseye) && return 0
    from_conda consul consul
    ln -sfn "$cache/consul/bin/consul" "$cache/bin/consul"
}

need_pgbouncer() { # Installing its package would start a service, so only the program and its libraries are taken.
    [ -x /usr/sbin/pgbouncer ] && return 0
    [ -x "$cache/bin/pgbouncer" ] || apt_first_of pgbouncer >/dev/null
    need_unpacked pgbouncer pgbouncer
    "$(command -v pgbouncer || echo "$cache/bin/pgbouncer")" --version >/dev/null 2>&1 && return 0
    # shellcheck disable=SC2046 # a list
    apt_install $(apt-cache depends pgbouncer | sed -n 's/^ *Depends: \(lib[^ ]*\)$/\1/p')
}

# -- Python

usable_python() { # can the account run it, is it new enough, and can it make environments?
    # setpriv still has root's capabilities when it looks up its command, so env must start the interpreter.
    "${as_account[@]}" env "$1" -c 'import sys, venv, ensurepip; sys.exit(sys.version_info < (3, 15))' >/dev/null 2>&1
}

# Prints the path of a copy of an interpreter. Its prefix may be a directory such as ~/.local, so only the program, its
# libraries and its headers are copied.
copy_python() { # copy_python PROGRAM
    local prefix=${1%/bin/*} name=${1##*/} copy new
    copy=$cache/interpreter-$({ echo "$1" && "$1" -VV; } | sha256sum | cut -c 1-12)
    if ! [ -d "$copy" ]; then
        say "copying $1 to $copy, because $(account) cannot run it"
        new=$(mktemp -d "$cache/new.XXXXXX")
        (cd "$prefix" && shopt -s nullglob && tar -cf - --exclude={site-packages,test} "bin/$name" {lib*,include*}/"$name"*/ lib*/*.so*) |
            tar -C "$new" --no-same-owner -xf - || return
        chmod -R a+rX "$new"
        if ! usable_python "$new/bin/$name"; then # pyenv links the program to libpython by its absolute path.
            # shellcheck disable=SC2016 # The loader expands it.
            need_program patchelf patchelf && patchelf --set-rpath '$ORIGIN/../lib' "$new/bin/$name" || return
        fi
        mv -T "$new" "$copy" 2>/dev/null || rm -rf "$new"
    fi
    touch "$copy"
    echo "$copy/bin/$name"
}

find_python() {
    local candidate
    local -a candidates
    mapfile -t candidates < <(type -aP python3.15 python3)
    for candidate in "${candidates[@]}"; do
        usable_python "$candidate" && echo "$candidate" && return 0
    done
    # pyenv, uv and conda install Python in the home directory, which may be private.
    for candidate in "${candidates[@]}"; do
        (as_account=() && usable_python "$candidate") || continue
        candidate=$("$candidate" -c 'import os, sys; print(os.path.realpath(sys._base_executable))')
        usable_python "$candidate" || candidate=$(copy_python "$candidate") || continue
        usable_python "$candidate" && echo "$candidate" && return 0
    done
    return 1
}

need_python() {
    python=$(cd / && find_python) && return 0
    if command -v apt-get >/dev/null && { apt_candidate python3.15-venv || { apt_refresh && apt_candidate python3.15-venv; }; }; then
        apt_install python3.15-venv
        python=$(cd / && find_python) && return 0
    fi
    die "Python 3.15 is required, but PATH has no python3.15 with the module venv that $(account) can run. Install it in one of these ways:
    uv python install 3.15
    pyenv install 3.15 && pyenv global 3.15
    conda create --name python3.15 --channel conda-forge python=3.15 && conda activate python3.15
The source code is at https://www.python.org/downloads/. If sudo hides your Python, run: sudo env \"PATH=\$PATH\" $0"
}

requirements() { # requirements EXTRA...: one line a package, from pyproject.toml
    "$python" - "$checkout/pyproject.toml" "$@" <<'PYTHON'
import re, sys, tomllib

with open(sys.argv[1], "rb") as file:
    project = tomllib.load(file)["project"]
extras, wanted, todo = project["optional-dependencies"], set(project["dependencies"]), list(sys.argv[2:])
while todo:
    for line in extras[todo.pop()]:
        own = re.fullmatch(re.escape(project["name"]) + r"\[(.*)\]", line)
        todo += own[1].split(",") if own else []
        wanted |= set() if own else {line}
print("\n".join(sorted(wanted)))
PYTHON
}

need_venv() { # need_venv EXTRA...
    local wanted key
    wanted=$(requirements "$@")
    key=$(printf '%s\n' "$wanted" "$("$python" -VV)" "$python" | sha256sum | cut -c 1-12)
    venv=$cache/venv-$key
    exec 9>"$venv.lock"
    flock 9
    if ! [ -e "$venv/.complete" ]; then
        say "installing Python packages into $venv (a minute or two)"
        rm -rf "$venv"
        "$python" -m venv "$venv"
        printf '%s\n' "$wanted" >"$venv/requirements.txt"
        if ! PIP_ROOT_USER_ACTION=ignore "$venv/bin/python" -m pip --disable-pip-version-check --no-input \
            install --quiet --no-compile -r "$venv/requirements.txt" >"$venv.log" 2>&1 </dev/null; then
            tail -n 20 "$venv.log" >&2
            die "pip could not install the packages (log: $venv.log)"
        fi
        # pip would compile on one CPU. The tests' OS user cannot write here, so it could not keep what it compiles.
        "$venv/bin/python" -m compileall -qq -j 0 -x '/(mypyc?|pip|setuptools|selenium|lexers|tests)/' "$venv/lib" >/dev/null 2>&1 || true
        touch "$venv/.complete"
    fi
    touch "$venv"
    exec 9>&-
}

# After `prepare`: installs Patroni into the cache, outside the checkout. It is only run, never imported.
need_patroni() {
    exec 9>"$patroni.lock"
    flock 9
    if ! [ -e "$patroni/.complete" ]; then
        say "installing Patroni $patroni_version into $patroni"
        rm -rf "$patroni"
        "$python" -m venv "$patroni"
        if ! PIP_ROOT_USER_ACTION=ignore "$patroni/bin/python" -m pip --disable-pip-version-check --no-input \
            install --quiet "patroni[etcd3,raft,psycopg2-binary]==$patroni_version" >"$patroni.log" 2>&1 </dev/null; then
            tail -n 20 "$patroni.log" >&2
            die "pip could not install Patroni $patroni_version (log: $patroni.log)"
        fi
        touch "$patroni/.complete"
    fi
    exec 9>&-
}

# After `prepare`: installs an S3 server for the tests of backups. Its many packages get an environment of their own.
need_moto() {
    local moto=$cache/moto
    exec 9>"$moto.lock"
    flock 9
    if ! [ -x "$cache/bin/moto_server" ]; then
        say "installing moto into $moto"
        rm -rf "$moto"
        "$python" -m venv "$moto"
        if ! PIP_ROOT_USER_ACTION=ignore "$moto/bin/python" -m pip --disable-pip-version-check --no-input \
            install --quiet 'moto[s3]>=5,<6' flask flask-cors >"$moto.log" 2>&1 </dev/null; then
            tail -n 20 "$moto.log" >&2
            die "pip could not install moto (log: $moto.log)"
        fi
        mkdir -p "$cache/bin"
        ln -sf "$moto/bin/moto_server" "$cache/bin/moto_server"
    fi
    exec 9>&-
}

# -- the copy of the checkout

need_tree() {
    local new key name
    new=$(mktemp -d "$cache/new.XXXXXX")
    mkdir "$new/src" "$new/bin" "$new/home"
    tar -C "$checkout" --exclude=./.git --exclude=__pycache__ --exclude='./.*_cache' --exclude=./.hypothesis \
        --exclude='*.egg-info' --exclude=./build --exclude=./dist --exclude=./site --exclude=./data \
        --exclude=./demo-data --exclude-tag-all=pyvenv.cfg -cf - . | tar -C "$new/src" --no-same-owner -xf -
    key=$(cd "$new/src" && { printf '%s\n' "$venv" "$(account)"; find . -type f -print0 | sort -z |
        xargs -0 sha256sum; } | sha256sum | cut -c 1-12)
    tree=$cache/tree-$key
    for name in patroni:patroni_clone patronictl:patroni_clone.ctl patroni_demo:patroni_clone.demo; do
        # typed by root, it becomes the account as well: what belongs to the servers must stay theirs
        printf '#!/bin/sh\n%sPYTHONPATH=%s exec %s -m %s "$@"\n' \
            "${as_account:+[ \"\$(id -u)\" != 0 ] || exec ${as_account[*]} \"\$0\" \"\$@\"
}" "$tree/src" "$venv/bin/python" "${name#*:}" >"$new/bin/${name%%:*}"
    done
    chmod -R a+rX "$new"
    chmod 755 "$new"/bin/*
    if is_root; then chown -R "$(account):" "$new"; fi
    # another run may have made the very same tree: then that one is used
    if [ -d "$tree" ] || ! mv -T "$new" "$tree" 2>/dev/null; then rm -rf "$new"; fi
    touch "$tree"
}

releases() { grep -v '^#' "$checkout/tests/released/commits.txt"; }

# The copy has no git history, so the released programs are taken out of it here. Sets `released`: the directories of
# those that are available, separated by colons.
need_released() {
    local version commit directory new
    released=
    while read -r version commit; do
        directory=$cache/released-$version
        if ! [ -d "$directory" ]; then
            new=$(mktemp -d "$cache/new.XXXXXX")
            if git -C "$checkout" archive "$commit" patroni_clone 2>/dev/null | tar -C "$new" -xf - 2>/dev/null; then
                chmod -R a+rX "$new"
                mv -T "$new" "$directory" 2>/dev/null || true
            fi
            rm -rf "$new"
        fi
        if [ -d "$directory/patroni_clone" ]; then
            # its account may not write there, and each start would compile it again
            [ -d "$directory/patroni_clone/__pycache__" ] || "$venv/bin/python" -m compileall -q -j 0 "$directory" || true
            touch "$directory"
            released+=${released:+:}$directory
        else
            say "without the tests of an upgrade from $version: git is missing, or the history lacks the commit $commit"
        fi
    done < <(releases)
}

# need_released_package VERSION PYTHON_VERSION keeps a release's source, and builds its Debian package with its own scripts.
need_released_package() {
    local directory=$cache/released-$1 commit source code=0
    commit=$(releases | sed -n "s/^$1  *//p")
    git -C "$checkout" archive --output "$directory/source.$$" "$commit" && mv "$directory/source."{$$,tar} || return
    ! compgen -G "$directory/*.deb" >/dev/null || return 0
    source=$(mktemp -d)
    tar -C "$source" -xf "$directory/source.tar" && DIST=$directory "$source/scripts/deb" "$2" >&2 || code=$?
    rm -rf "$source"
    return $code
}

remove_old() { # what no run has used for two weeks
    find "$cache" -mindepth 1 -maxdepth 1 \( -name 'tree-*' -o -name 'venv-*' -o -name 'interpreter-*' -o -name 'released-*' -o -name 'new.*' \) -mtime +14 \
        -exec rm -rf {} + 2>/dev/null || true
}

need_cache() { # sets cache, servers and patroni
    if is_root; then
        cache=/var/cache/patroni-clone
        command -v setpriv >/dev/null || die "setpriv is missing: install util-linux"
    else
        cache=${XDG_CACHE_HOME:-$HOME/.cache}/patroni-clone
    fi
    servers=$cache/servers
    patroni=$cache/patroni-$patroni_version
    mkdir -p "$cache"
    remove_old
}

# prepare EXTRA...: sets cache, servers, patroni, python, venv and tree.
prepare() {
    need_cache
    need_python
    need_venv "$@"
    need_tree
}

# Creates an empty file that pytest may write to.
new_log() { # new_log FILE
    mkdir -p "$(dirname "$1")"
    install -m 644 -o "$(account)" /dev/null "$1"
}

# Sets `room`: where tests have their files. That is in memory where it is plentiful, as a disk may take ten seconds to
# remove what one cluster leaves.
find_room() {
    local free
    room=/tmp
    free=$(df --output=avail /dev/shm 2>/dev/null | tail -n 1)
    if [ "${free:-0}" -gt 8000000 ] && [ "$(awk '/^MemAvailable/ { print $2 }' /proc/meminfo)" -gt 12000000 ] &&
        [[ ,$(findmnt --noheadings --output OPTIONS --target /dev/shm), != *,noexec,* ]] &&
        (cd / && "${as_account[@]}" "$venv/bin/python" -c '
import os, tempfile
with tempfile.NamedTemporaryFile(dir="/dev/shm") as file:
    os.setxattr(file.name, "user.test", b"")  # since Linux 6.6
') 2>/dev/null; then
        room=/dev/shm
        # a run that was killed has left its files in memory
        find /dev/shm -mindepth 1 -maxdepth 1 -name 'pc-*' -user "$(account)" -mmin +600 -exec rm -rf {} + 2>/dev/null || true
    fi
}

# After `prepare`: becomes the command, run by the account in the copied tree with an environment of its own.
unprivileged() {
    local own=$tree/bin:$venv/bin${PATRONI_TEST_STORES:+:$PATRONI_TEST_STORES/usr/bin}:$cache/bin
    local -a environment=(
        "PATH=$own:${postgresql_path:+$postgresql_path:}/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
        "PYTHONPATH=$tree/src" "HOME=$tree/home" "TMPDIR=${room:-/tmp}" "LANG=C.UTF-8" ${CI:+"CI=$CI"} ${TERM:+"TERM=$TERM"}
        "PATRONI_TEST_SERVERS=$servers" "PATRONI_TEST_REFERENCE=$patroni/bin"
        ${PATRONI_TEST_VERSION:+"PATRONI_TEST_VERSION=$PATRONI_TEST_VERSION"}
        ${PATRONI_TEST_FETCH:+"PATRONI_TEST_FETCH=$PATRONI_TEST_FETCH"}
        ${PATRONI_TEST_STORES:+"PATRONI_TEST_STORES=$PATRONI_TEST_STORES"}
        ${PATRONI_TEST_KUBECONFIG:+"PATRONI_TEST_KUBECONFIG=$PATRONI_TEST_KUBECONFIG"}
        ${PATRONI_TEST_OTHER:+"PATRONI_TEST_OTHER=$PATRONI_TEST_OTHER"}
        ${PATRONI_TEST_CITUS:+"PATRONI_TEST_CITUS=$PATRONI_TEST_CITUS"}
        ${PATRONI_TEST_STRICT:+"PATRONI_TEST_STRICT=$PATRONI_TEST_STRICT"}
        ${PATRONI_TEST_KEEP:+"PATRONI_TEST_KEEP=$PATRONI_TEST_KEEP"}
        ${PATRONI_TEST_PICTURES:+"PATRONI_TEST_PICTURES=$PATRONI_TEST_PICTURES"}
        ${released:+"PATRONI_TEST_RELEASED=$released"}
    )
    cd "$tree/src" || exit
    exec "${as_account[@]}" env -i "${environment[@]}" "$@"
}
