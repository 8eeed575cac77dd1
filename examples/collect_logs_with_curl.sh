#!/bin/sh
# Collecting logs: programs on any machine publish their lines with curl, and each reader selects lines by routing key.
#
#     all lines:
#     shop started
#     disk is full
#     mail started
#     errors alone:
#     disk is full
set -eu
api=${POSTHOUSE_API:-http://guest:guest@127.0.0.1:15672/api}

put() {
    curl -fsS -X "$1" -H 'content-type: application/json' -d "$3" "$api/$2" >/dev/null
}

# say PROGRAM SEVERITY LINE
say() {
    curl -fsS -H 'content-type: text/plain' --data-binary "$3" \
        "$api/exchanges/%2F/logs/messages?routing_key=$1.$2" >/dev/null
}

# lines QUEUE: takes what is there
lines() {
    curl -fsS -H 'content-type: application/json' -d '{"count": 100, "ackmode": "ack_requeue_false", "encoding": "auto"}' \
        "$api/queues/%2F/$1/get" | grep -o '"payload":"[^"]*"' | cut -d '"' -f 4
}

put PUT exchanges/%2F/logs '{"type": "topic"}'
put PUT queues/%2F/logs.all '{"durable": true}'
put PUT queues/%2F/logs.errors '{"durable": true}'
put POST bindings/%2F/e/logs/q/logs.all '{"routing_key": "#"}'
put POST bindings/%2F/e/logs/q/logs.errors '{"routing_key": "*.error"}'

say shop info 'shop started'
say shop error 'disk is full'
say mail info 'mail started'

echo 'all lines:'
lines logs.all
echo 'errors alone:'
lines logs.errors
