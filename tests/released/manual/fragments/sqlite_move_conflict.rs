use raft_sqlite::{Db, Error, Statement};

async fn add_tag(db: &Db, id: i64, tag: &str) -> Result<(), Error> {
    for _ in 0..10 {
        let old: String = db.query_row("SELECT tags FROM posts WHERE id = ?1", [id], |row| row.get(0)).await?;
        let new = format!("{old} {tag}");
        let write = Statement::new("UPDATE posts SET tags = ?3 WHERE id = ?1 AND tags = ?2", (id, old, new));
        match db.transaction([write.expect_changes(1)]).await {
            Err(error) if error.is_conflict() => continue,
            result => return result.map(drop),
        }
    }
    Err(Error::refuse("the post changes too often"))
}
