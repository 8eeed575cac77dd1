"""The Celery application that check.py migrates. A worker gets its broker from the command line."""

import os
import time

import celery

app = celery.Celery("tasks")
app.conf.update(
    broker_connection_retry_on_startup=True,
    task_acks_late=True,
    task_ignore_result=True,
    worker_send_task_events=True,
)


@app.task(name="record")
def record(number: int) -> None:
    """Works a little, and appends the number to the file that the worker has in CELERY_NOTES."""
    time.sleep(0.005)
    with open(os.environ["CELERY_NOTES"], "a") as notes:
        notes.write(f"{number}\n")
