"""The Celery application of applications.py: Celery's defaults, with confirms and late acknowledgements."""

import os

import celery

# The variable that names the file where the worker notes its tasks.
NOTES = "CELERY_NOTES"

app = celery.Celery("tasks", broker="amqp://guest:guest@127.0.0.1:5672//")
app.conf.update(broker_transport_options={"confirm_publish": True}, task_acks_late=True)


@app.task
def note(line: str) -> None:
    with open(os.environ[NOTES], "a") as notes:
        notes.write(f"{line}\n")
