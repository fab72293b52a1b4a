fn save_first_state(state: &(impl serde::Serialize + serde::de::DeserializeOwned)) -> std::io::Result<()> {
    let mut file = std::io::BufWriter::new(std::fs::File::create_new("first-state")?);
    let write = raft_actor::write_snapshot(state);
    write(&mut file)?;
    file.into_inner()?.sync_all()
}
