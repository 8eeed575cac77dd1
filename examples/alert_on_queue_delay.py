"""An alert for queues that fall behind. It looks at how long a message has to wait, not at the length of the queue.

Run `alarms` once a minute, and send its result to an operator.

    reports: 3 messages wait, and nobody takes them
"""

import json
import os
import time
import urllib.request

API = os.environ.get("POSTHOUSE_API", "http://guest:guest@127.0.0.1:15672/api")


def call(path, body=None, method=None):
    scheme, rest = API.split("://")
    login, address = rest.split("@")
    passwords = urllib.request.HTTPPasswordMgrWithPriorAuth()
    passwords.add_password(None, f"{scheme}://{address}", *login.split(":"), is_authenticated=True)
    opener = urllib.request.build_opener(urllib.request.HTTPBasicAuthHandler(passwords))
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(
        f"{scheme}://{address}/{path}", data, {"content-type": "application/json"}, method=method
    )
    with opener.open(request) as response:
        return json.loads(response.read() or "null")


def alarms(seconds):
    """A line for each queue whose next message has to wait for longer."""
    for queue in call("queues?columns=name,delay"):
        delay = queue["delay"]
        if delay is None or delay["length"] == 0:  # a stream, from which nobody takes anything, or empty
            continue
        if delay["delay_seconds"] is None:
            yield f"{queue['name']}: {delay['length']} messages wait, and nobody takes them"
        elif delay["delay_seconds"] > seconds:
            yield f"{queue['name']}: {delay['delay_seconds']:.0f} seconds behind"


call("queues/%2F/reports", {"durable": True}, "PUT")
reports = [{"routing_key": "reports", "payload": f"report {number}"} for number in (1, 2, 3)]
call("exchanges/%2F/amq.default/messages", {"messages": reports})
while not (lines := list(alarms(seconds=60))):
    time.sleep(1)  # rates are measured once a second
print(*lines, sep="\n")
call("queues/%2F/reports/contents", method="DELETE")
