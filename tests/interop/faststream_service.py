import asyncio
import json
import os

from faststream import FastStream, rabbit

billing = rabbit.RabbitBroker(os.environ["AMQP_URL"])


@billing.subscriber(rabbit.RabbitQueue("billing", declare=False))
def send_invoice(order: int, note: str):
    print("handler got", json.dumps({"order": order, "note": note}), flush=True)


asyncio.run(FastStream(billing).run())
