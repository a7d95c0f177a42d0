import asyncio
import os

from faststream import FastStream
from faststream.rabbit import RabbitBroker, RabbitQueue

import invoices

broker = RabbitBroker(os.environ["AMQP_URL"])


@broker.subscriber(RabbitQueue("billing", declare=False))
def send_invoice(order: int, note: str):
    invoices.send({"order": order, "note": note})


asyncio.run(FastStream(broker).run())
