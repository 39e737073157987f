# shellcheck shell=bash
# The drivers and vip-manager for the recipes of docs/applications.md. Source this file after common.sh, and call `prepare`
# first.

need_drivers() (
    local drivers=$cache/drivers new
    java --list-modules 2>/dev/null | grep jdk.compiler >/dev/null || apt_install default-jdk-headless
    need_program npm npm
    exec 9>"$drivers.lock"
    flock 9
    [ ! -d "$drivers" ] || exit 0
    say "fetching the drivers and vip-manager"
    new=$(mktemp -d "$cache/new.XXXXXX")
    trap 'rm -rf "$new"' EXIT
    (cd "$new" && fetch_drivers && mv -T root "$drivers") >"$drivers.log" 2>&1 </dev/null ||
        die "could not fetch the drivers (log: $drivers.log)"
)

# Debian 12 has neither pgx 5 nor vip-manager 5, so the packages of sid are unpacked. They need none of its libraries.
fetch_drivers() {
    local file
    local -a apt
    debian_suites sid || return
    apt-get "${apt[@]}" --simulate install golang-go golang-github-jackc-pgx-v5-dev golang-golang-x-sys-dev |
        sed -n 's/^Inst \(golang[^ ]*\) .*/\1/p' |
        xargs apt-get "${apt[@]}" download libhikaricp-java libslf4j-java libpostgresql-jdbc-java vip-manager2 || return
    for file in *.deb; do dpkg-deb -x "$file" root || return; done
    mv vip-manager2_*.deb root/vip-manager.deb &&
        "$venv/bin/python" -m pip --disable-pip-version-check --no-input install --target root/python 'asyncpg>=0.30,<1' &&
        npm install --ignore-scripts --no-audit --no-fund --prefix root pg@8
}

need_default_clients() { # Adds the remaining clients of tests/support/default_clients.py.
    local target=$cache/drivers/django
    need_drivers
    need_postgresql
    php --ri pdo_pgsql >/dev/null 2>&1 || apt_install php-cli php-pgsql
    [ -e "$target/.complete" ] ||
        "$venv/bin/python" -m pip --disable-pip-version-check --no-input install --upgrade --target "$target" \
            'Django>=5.2' 'psycopg[binary]>=3.2,<4' >"$target.log" 2>&1 </dev/null ||
        die "pip could not install Django and psycopg (log: $target.log)"
    touch "$target/.complete"
}
