#!/usr/bin/env bash
# Starts the broker, and creates the topics of KAFKA_CREATE_TOPICS. Under root, the broker runs as the user 1000.
set -euo pipefail

# This refuses wrong variables and Kafka's data, before any owner changes.
settings=$(posthouse config)

# Takes the broker's address. A topic is NAME:PARTITIONS:REPLICAS, which a cleanup policy may follow.
create_topics() {
    until posthouse ctl check_running &>/dev/null; do
        kill -0 $$ || return
        sleep 0.2
    done
    while IFS=': ' read -r name partitions replicas policy; do
        [ -z "$name" ] || JMX_PORT='' KAFKA_OPTS='' kafka-topics.sh --bootstrap-server "$1" --create --if-not-exists \
            --topic "$name" ${partitions:+--partitions "$partitions"} ${replicas:+--replication-factor "$replicas"} \
            ${policy:+--config "cleanup.policy=$policy"} </dev/null ||
            echo "KAFKA_CREATE_TOPICS: the topic $name was not created" >&2
    done <<<"${KAFKA_CREATE_TOPICS//"${KAFKA_CREATE_TOPICS_SEPARATOR:-,}"/$'\n'}"
}

if [ -n "${KAFKA_CREATE_TOPICS-}" ]; then
    # The tool follows the advertised address, so that of the listener between brokers is the likeliest to work here.
    inner=${KAFKA_INTER_BROKER_LISTENER_NAME:-PLAINTEXT}
    open=' ([^ "]+)( advertise=[^ "]+)? login=none"'
    if ! [[ $settings =~ \""${inner,,}"$open || $settings =~ \"[[:alnum:]_.-]+$open ]]; then
        echo "KAFKA_CREATE_TOPICS needs a PLAINTEXT listener" >&2
        exit 2
    fi
    create_topics "${BASH_REMATCH[1]/#0.0.0.0/127.0.0.1}" &
fi

if [ "$(id -u)" = 0 ]; then
    data=$(sed -n 's/^data_dir = "\([^"]*\)".*/\1/p' <<<"$settings")
    mkdir -p "$data"
    chown --recursive 1000:1000 "$data"
    exec gosu 1000:1000 posthouse serve
fi
exec posthouse serve
