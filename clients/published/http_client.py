"""The tests that rabbitmq_http_client was published with: published/http_client.py, with posthouse's binary in POSTHOUSE."""

import os
import subprocess
import sys
import tempfile

import brokers
import rust

binary = os.environ["POSTHOUSE"]
with brokers.posthouse_with_api(binary) as (uri, api), tempfile.TemporaryDirectory() as directory:
    environment = {**rust.quick_environment(binary, f"{directory}/tls"), "API": api, "AMQP": uri}
    # One at a time, because they change the same objects.
    command = [*rust.published_tests("rabbitmq_http_client"), "--", "--test-threads=1"]
    code = subprocess.run([*command, *rust.skips("rabbitmq_http_client")], env=environment).returncode
sys.exit(code)
