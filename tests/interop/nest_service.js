const timers = require("node:timers/promises");

const common = require("@nestjs/common");
const core = require("@nestjs/core");
const microservices = require("@nestjs/microservices");

async function sendInvoice(order) {
  console.log(`${process.pid} handler got ${JSON.stringify(order)}`);
  await timers.setTimeout(process.env.WORK_SECONDS * 1000);
  if (process.env.WORK_FAILS === "true") {
    throw new Error("the invoice was not sent");
  }
}

class Invoices {
  async send(order, context) {
    try {
      await sendInvoice(order);
      context.getChannelRef().ack(context.getMessage());
    } catch (error) {
      context.getChannelRef().reject(context.getMessage(), false);
      throw error;
    }
  }
}

class Billing {}

// What TypeScript makes of decorators.
const send = { value: Invoices.prototype.send };
microservices.Payload()(Invoices.prototype, "send", 0);
microservices.Ctx()(Invoices.prototype, "send", 1);
Reflect.decorate([microservices.EventPattern("order.paid")], Invoices.prototype, "send", send);
Reflect.decorate([common.Controller()], Invoices);
Reflect.decorate([common.Module({ controllers: [Invoices] })], Billing);

async function main() {
  const urls = [process.env.AMQP_URL];
  const service = await core.NestFactory.createMicroservice(Billing, {
    transport: microservices.Transport.RMQ,
    options: { urls, queue: "billing", noAssert: true, noAck: false },
  });
  await service.listen();
}

main();
