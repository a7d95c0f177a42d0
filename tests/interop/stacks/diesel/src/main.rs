mod schema;

use std::env;

use diesel::prelude::*;
use diesel::result::Error::RollbackTransaction;

use schema::orders;

fn main() {
    let mut conn = PgConnection::establish(&env::var("DATABASE_URL").unwrap()).unwrap();
    let payload = env::var("PAYLOAD").unwrap();
    for id in [7, 7, 8] {
        let paid = conn.transaction(|conn| {
            // block 3
            if id == 8 { Err(RollbackTransaction) } else { Ok(()) }
        });
        assert!(matches!(paid, Ok(()) | Err(RollbackTransaction)), "{paid:?}");
    }
}
