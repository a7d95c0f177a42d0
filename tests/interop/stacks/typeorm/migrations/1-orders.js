module.exports = class Orders1700000000001 {
  async up(queryRunner) {
    await queryRunner.query("create table orders (id integer primary key, status text)");
  }
};
