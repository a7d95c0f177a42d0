// The hand-written loop as it runs all day: one connection polls every POLL_MS milliseconds. With CHANNEL, a second one
// listens for commits. With HAS_POOLER, no statement is prepared.
const amqplib = require('amqplib');
const pg = require('pg');

const { AMQP_URL, CHANNEL, DATABASE_URL, HAS_POOLER, POLL_MS } = process.env;
const statement = (name, text) => (HAS_POOLER ? { text } : { name, text });
const CLAIM = statement('claim', `select id, event_id, event_type, payload from plain_outbox
  where status = 'WAITING' order by id limit 5000 for update skip locked`);
const MARK = statement('mark', `update plain_outbox set status = 'PUBLISHED', published_at = now() where id = any($1)`);

async function poll(database, channel) {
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
}

async function session() {
  const client = new pg.Client(DATABASE_URL);
  await client.connect();
  return client;
}

amqplib.connect(AMQP_URL, { noDelay: true }).then(async (broker) => {
  const [database, channel] = [await session(), await broker.createConfirmChannel()];
  // Polls run one after another, and at most one waits for its turn.
  let last = Promise.resolve();
  let isQueued = false;
  const request = () => {
    if (isQueued) return;
    isQueued = true;
    last = last.then(() => {
      isQueued = false;
      return poll(database, channel);
    });
  };
  setInterval(request, Number(POLL_MS));
  if (CHANNEL) {
    const listener = await session();
    listener.on('notification', request);
    await listener.query(`listen ${CHANNEL}`);
  }
  request();
});
