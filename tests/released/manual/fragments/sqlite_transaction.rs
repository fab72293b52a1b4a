use raft_sqlite::{Db, Error, Statement};

async fn order(db: &Db, item: i64, customer: &str) -> Result<(), Error> {
    let done = db.execute("INSERT INTO carts (customer) VALUES (?1) RETURNING token", [customer]).await?;
    let token: String = done.get(0, 0)?;

    // Both statements take effect, or neither.
    let ordered = db.transaction([
        Statement::new("UPDATE stock SET n = n - 1 WHERE id = ?1 AND n > 0", [item]).expect_changes(1),
        Statement::new("INSERT INTO orders (item, cart) VALUES (?1, ?2)", (item, token)),
    ]);
    match ordered.await {
        Ok(results) => println!("order {}", results[1].last_insert_rowid),
        Err(refusal @ Error::Refused { .. }) => println!("{refusal}"),
        Err(error) => return Err(error),
    }

    let items: Vec<i64> = db.query("SELECT item FROM orders", [], |row| row.get(0)).await?;
    let total: i64 = db.read(|db| Ok(db.query_row("SELECT sum(n) FROM stock", [], |row| row.get(0))?)).await?;
    println!("{items:?}, {total} left");
    Ok(())
}
