#!/bin/sh
# Replaces the script that would start Kafka's own broker from the libraries of its tools.
echo "Posthouse reads no server.properties: remove the container's command, and set KAFKA_ variables instead" >&2
exit 2
