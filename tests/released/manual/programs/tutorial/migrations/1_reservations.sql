CREATE TABLE reservations (
    seat TEXT PRIMARY KEY,
    guest TEXT NOT NULL,
    deadline INTEGER -- when the hold expires; NULL after the guest has confirmed it
);
CREATE INDEX reservations_by_deadline ON reservations (deadline);
