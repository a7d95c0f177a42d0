"""The work that the handlers of the Python consumers do."""

import json
import os
import sys
import time


def send(order):
    # Celery redirects sys.stdout to its log.
    print(os.getpid(), "handler got", json.dumps(order), file=sys.__stdout__, flush=True)
    time.sleep(int(os.environ["WORK_SECONDS"]))
    if os.environ["WORK_FAILS"] == "true":
        raise RuntimeError("the invoice was not sent")
