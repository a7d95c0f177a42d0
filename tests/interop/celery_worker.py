import os

import celery

import invoices

app = celery.Celery("billing", broker=os.environ["AMQP_URL"])
import celery.exceptions, celery.worker.request, kombu

app.conf.task_queues = [kombu.Queue("celery", no_declare=True, queue_arguments={"x-queue-type": "quorum"})]
app.conf.task_acks_late = True
app.conf.task_acks_on_failure_or_timeout = False
app.conf.task_reject_on_worker_lost = True
app.conf.broker_transport_options = {"confirm_publish": True}
app.conf.worker_prefetch_multiplier = 100


class Request(celery.worker.request.Request):
    def on_failure(self, failure, *args, **kwargs):
        if issubclass(failure.type, celery.exceptions.TimeLimitExceeded):
            self.reject(requeue=False)
        return super().on_failure(failure, *args, **kwargs)


celery.Task.Request = Request
app.conf.task_time_limit = 1 if os.environ["WORK_TIMES_OUT"] == "true" else None


class Base(celery.Task):
    """Many applications give their tasks a base class, which the recipe must reach too."""


@app.task(name="order.paid", base=Base)
def send_invoice(order):
    invoices.send(order)
    if os.environ["WORK_RETRIES"] == "true":
        raise send_invoice.retry()


app.worker_main(["worker", "--concurrency=1", "--loglevel=info"])
