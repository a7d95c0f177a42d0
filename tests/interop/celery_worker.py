import json
import os
import sys

import celery

billing = celery.Celery("billing", broker=os.environ["AMQP_URL"])


@billing.task(name="order.paid")
def send_invoice(order):
    print("handler got", json.dumps(order), file=sys.__stdout__, flush=True)


billing.Worker(pool_cls="solo").start()
