# shellcheck shell=bash disable=SC2154
# Stages the systemd units and the configuration files as the packages install them. Sourced after scripts/lib.sh.

# stage_unit SERVICE UNIT_DIRECTORY INSTALLED_PREFIX PACKAGE: installs the unit of a service, or of `backup`.
# The data directory moves from the unit to the configuration file, where an operator looks for it.
stage_unit() {
    local unit="quartet-${1/backup/backup@}.service"
    mkdir -p "$2"
    sed -e "s:/usr/local/bin/:$3/bin/:" -e "s:/usr/local/lib/quartet/:$3/lib/$4/:" -e '/^Environment=QUARTET_DATA_DIR=/d' \
        "$root/deploy/systemd/$unit" >"$2/$unit"
}

# stage_unit_script PREFIX PACKAGE: each package has its own copy, because no package depends on another.
stage_unit_script() { install -D -t "$1/lib/$2" "$root/deploy/systemd/prepare-unit"; }

# stage_configuration SERVICE DIRECTORY
stage_configuration() {
    mkdir -p "$2"
    sed -E "s:^(# ?)?data_dir = .*:data_dir = \"/var/lib/quartet/$1\":" "$root/deploy/config/$1.toml" >"$2/$1.toml"
}
