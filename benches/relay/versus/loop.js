// The relay that one would write by hand: two loops, each claiming 5,000 rows with SKIP LOCKED, publishing them all before it
// waits for their confirms, and marking them with one UPDATE. It handles no fault, and keeps no order.
const amqplib = require('amqplib');
const pg = require('pg');

const CLAIM = {
  name: 'claim',
  text: `select id, event_id, event_type, payload from plain_outbox
         where status = 'WAITING' order by id limit 5000 for update skip locked`,
};
const MARK = {
  name: 'mark',
  text: `update plain_outbox set status = 'PUBLISHED', published_at = now() where id = any($1)`,
};

async function batch(database, channel) {
  await database.query('begin');
  const events = (await database.query(CLAIM)).rows;
  if (events.length > 0) {
    for (const { event_id: messageId, event_type: type, payload } of events) {
      const options = { messageId, type, contentType: 'application/json', persistent: true, mandatory: true };
      channel.publish('', type, Buffer.from(payload), options);
    }
    await channel.waitForConfirms();
    await database.query({ ...MARK, values: [events.map((event) => event.id)] });
  }
  await database.query('commit');
  return events.length;
}

async function drain(broker) {
  const database = new pg.Client(process.env.DATABASE_URL);
  await database.connect();
  const channel = await broker.createConfirmChannel();
  while (await batch(database, channel));
  await database.end();
}

amqplib.connect(process.env.AMQP_URL, { noDelay: true }).then(async (broker) => {
  await Promise.all([drain(broker), drain(broker)]);
  await broker.close();
});
