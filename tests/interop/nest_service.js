const common = require("@nestjs/common");
const core = require("@nestjs/core");
const microservices = require("@nestjs/microservices");

class Invoices {
  send(order) {
    console.log(`handler got ${JSON.stringify(order)}`);
  }
}

class Billing {}

// What TypeScript makes of decorators.
const send = { value: Invoices.prototype.send };
Reflect.decorate([microservices.EventPattern("order.paid")], Invoices.prototype, "send", send);
Reflect.decorate([common.Controller()], Invoices);
Reflect.decorate([common.Module({ controllers: [Invoices] })], Billing);

async function main() {
  const service = await core.NestFactory.createMicroservice(Billing, {
    transport: microservices.Transport.RMQ,
    options: { urls: [process.env.AMQP_URL], queue: "billing" },
  });
  await service.listen();
}

main();
