ALTER TABLE reservations ADD COLUMN checked_in_at TEXT;
