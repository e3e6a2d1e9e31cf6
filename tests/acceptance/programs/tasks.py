"""A Celery application with one slow task."""

import os
import pathlib
import time

from celery import Celery

app = Celery(broker=f"redis://127.0.0.1:{os.environ['BROKER_PORT']}")


@app.task(name="slow")
def slow():
    pathlib.Path("begun").touch()
    time.sleep(3)
    pathlib.Path("finished").touch()
