#!/usr/bin/env bash
# Starts the broker, and creates the topics of KAFKA_CREATE_TOPICS. Under root, the broker runs as the user 1000.
set -euo pipefail

# This refuses wrong variables and Kafka's data, before any owner changes.
settings=$(posthouse config)

# Prints a setting: setting SECTION KEY.
setting() {
    sed -En "/^\[$1\]/,/^\[/ s/^$2 = (\"([^\"]*)\"|([0-9]+)).*/\2\3/p" <<<"$settings"
}

# A topic is NAME:PARTITIONS:REPLICAS, which a cleanup policy may follow. Kafka's own tool would need a listener without
# a login, and an advertised address that the container can reach.
create_topics() {
    until posthouse ctl check_running &>/dev/null; do
        kill -0 $$ || return
        sleep 0.2
    done
    vhost=$(setting kafka vhost)
    while IFS=': ' read -r name partitions replicas policy; do
        [ -n "$name" ] || continue
        # The topic may exist from an earlier start, or from another node.
        said=$(posthouse ctl create_topic -p "$vhost" --partitions "${partitions:-$(setting kafka partitions)}" \
            ${replicas:+--replication-factor "$replicas"} ${policy:+--set "cleanup.policy=$policy"} -- "$name" 2>&1) ||
            posthouse ctl describe_topic -p "$vhost" -- "$name" &>/dev/null ||
            echo "KAFKA_CREATE_TOPICS: the topic $name was not created: $said" >&2
    done <<<"${KAFKA_CREATE_TOPICS//"${KAFKA_CREATE_TOPICS_SEPARATOR:-,}"/$'\n'}"
}

if [ -n "${KAFKA_CREATE_TOPICS-}" ]; then
    create_topics &
fi

if [ "$(id -u)" = 0 ]; then
    data=$(setting server data_dir)
    mkdir -p "$data"
    chown --recursive 1000:1000 "$data"
    exec gosu 1000:1000 posthouse serve
fi
exec posthouse serve
