import json
import os

import pika
from cloudevents.core.bindings import rabbitmq

with pika.BlockingConnection(pika.URLParameters(os.environ["AMQP_URL"])) as connection:
    _, properties, body = connection.channel().basic_get("billing", auto_ack=True)

message = rabbitmq.RabbitMQMessage(headers=properties.headers, content_type=properties.content_type, body=body)
event = rabbitmq.from_rabbitmq_event(message)
assert (event.get_id(), event.get_type()) == (properties.message_id, "order.paid")
assert int(event.get_time().timestamp()) == properties.timestamp
print("handler got", json.dumps(event.get_data()))
