ALTER TABLE entries ADD COLUMN position INTEGER NOT NULL DEFAULT 0;
INSERT INTO entries (name) VALUES ('migrated');
