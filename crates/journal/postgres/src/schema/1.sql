-- Version 1 of the schema. After a release, this file does not change: add the next one.
--
-- IDs are unsigned numbers with the same bits. A function that returns no head was fenced.
--
-- A session keeps the plans of functions, also behind a pooler. The functions turn off other plans
-- than scans of an index, because a plan that was made for an empty table stays while it grows.

-- One row for each cluster. No indexed column changes, and pages have room, so updates stay in
-- their page and need no VACUUM.
CREATE TABLE etcdd_heads (
    name text COLLATE "C" PRIMARY KEY,
    cluster_id bigint NOT NULL,
    term bigint NOT NULL,
    leader bigint,
    beat bigint NOT NULL DEFAULT 0,
    last_index bigint NOT NULL,
    commit_index bigint NOT NULL,
    trimmed_index bigint NOT NULL,
    -- The size of all batches since the creation, and of those among them that are trimmed.
    appended_bytes bigint NOT NULL DEFAULT 0,
    trimmed_bytes bigint NOT NULL DEFAULT 0,
    checkpoint_id bigint,
    checkpoint_term bigint,
    checkpoint_index bigint,
    checkpoint_pieces bigint,
    checkpoint_bytes bigint
) WITH (fillfactor = 80);

CREATE TABLE etcdd_reigns (
    name text COLLATE "C",
    term bigint,
    leader bigint NOT NULL,
    first_index bigint NOT NULL,
    PRIMARY KEY (name, term)
);

-- A batch of up to half a page stays in its row. VACUUM does not shorten the files, because that
-- would block the appends of all clusters. Later batches use the space again.
CREATE TABLE etcdd_batches (
    name text COLLATE "C",
    last_index bigint,
    first_index bigint NOT NULL,
    term bigint NOT NULL,
    -- The head's `appended_bytes` before this batch.
    preceding_bytes bigint NOT NULL,
    data bytea NOT NULL,
    PRIMARY KEY (name, last_index)
) WITH (toast_tuple_target = 4080, vacuum_truncate = false, toast.vacuum_truncate = false);

CREATE TABLE etcdd_pieces (
    name text COLLATE "C",
    checkpoint_id bigint,
    number bigint,
    checksum bigint NOT NULL,
    data bytea NOT NULL,
    PRIMARY KEY (name, checkpoint_id, number)
);

-- Compression would take more time than the rest of a write.
ALTER TABLE etcdd_batches ALTER data SET STORAGE EXTERNAL;
ALTER TABLE etcdd_pieces ALTER data SET STORAGE EXTERNAL;

-- Overrides the settings of the role and the database, until the transaction has ended.
CREATE FUNCTION etcdd_begin_write() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    -- Unlike PERFORM, an assignment does not start the executor.
    ignored text;
BEGIN
    IF current_setting('synchronous_commit') NOT IN ('on', 'remote_apply') THEN
        ignored := set_config('synchronous_commit', 'on', true);
    END IF;
    -- Only a warning tells that the wait for a standby was cancelled.
    ignored := set_config('client_min_messages', 'warning', true);
    -- A commit that waits for a standby keeps its locks, also after its client has gone. The
    -- client's further attempts must end, or they would use up the server's connections.
    ignored := set_config('lock_timeout', '4s', true);
END $$;

-- A pooler can change the server behind a connection, so each read checks it.
CREATE FUNCTION etcdd_begin_read() RETURNS void LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF current_setting('transaction_read_only') = 'on' THEN
        RAISE read_only_sql_transaction USING MESSAGE = 'the server accepts no writes';
    END IF;
END $$;

-- Orders the calls that count pieces and those that delete them. Appends do not wait for this
-- lock. Only at the level READ COMMITTED do later statements see what its last holder has done.
CREATE FUNCTION etcdd_lock_pieces(p_name text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE 'default_transaction_isolation must be "read committed"';
    END IF;
    -- The first number is "etcd" in ASCII.
    PERFORM pg_advisory_xact_lock(1702126436, hashtext(p_name));
END $$;

CREATE FUNCTION etcdd_has_pieces(p_name text, p_id bigint, p_pieces bigint)
RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN p_pieces = (
        SELECT count(*) FROM etcdd_pieces
        WHERE name = p_name AND checkpoint_id = p_id AND number < p_pieces
    );
END $$;

-- The arguments from `p_id` on are null if there is no checkpoint.
CREATE FUNCTION etcdd_create(
    p_name text, p_cluster bigint,
    p_id bigint, p_term bigint, p_index bigint, p_pieces bigint, p_bytes bigint
) RETURNS SETOF etcdd_heads LANGUAGE plpgsql SET enable_seqscan = off AS $$
DECLARE
    head etcdd_heads;
    start bigint := coalesce(p_index, 0);
BEGIN
    PERFORM etcdd_begin_write();
    PERFORM etcdd_lock_pieces(p_name);
    IF p_id IS NOT NULL AND NOT etcdd_has_pieces(p_name, p_id, p_pieces) THEN
        RETURN;
    END IF;
    INSERT INTO etcdd_heads (
        name, cluster_id, term, last_index, commit_index, trimmed_index,
        checkpoint_id, checkpoint_term, checkpoint_index, checkpoint_pieces, checkpoint_bytes
    ) VALUES (
        p_name, p_cluster, coalesce(p_term, 0), start, start, start,
        p_id, p_term, p_index, p_pieces, p_bytes
    ) ON CONFLICT DO NOTHING RETURNING * INTO head;
    IF FOUND THEN
        -- An operator may have deleted only the head of an earlier cluster.
        DELETE FROM etcdd_reigns WHERE name = p_name;
        DELETE FROM etcdd_batches WHERE name = p_name;
        RETURN NEXT head;
    END IF;
END $$;

CREATE FUNCTION etcdd_acquire(
    p_name text, p_cluster bigint, p_seen_term bigint, p_seen_leader bigint, p_seen_beat bigint,
    p_seen_last bigint, p_term bigint, p_leader bigint, p_data bytea
) RETURNS SETOF etcdd_heads LANGUAGE plpgsql SET enable_seqscan = off AS $$
DECLARE
    head etcdd_heads;
BEGIN
    PERFORM etcdd_begin_write();
    UPDATE etcdd_heads
    SET term = p_term, leader = p_leader, beat = beat + 1, last_index = last_index + 1,
        appended_bytes = appended_bytes + length(p_data)
    WHERE name = p_name AND cluster_id = p_cluster AND term = p_seen_term AND term < p_term
        AND leader IS NOT DISTINCT FROM p_seen_leader AND beat = p_seen_beat
        AND last_index = p_seen_last
    RETURNING * INTO head;
    IF FOUND THEN
        INSERT INTO etcdd_reigns VALUES (p_name, p_term, p_leader, head.last_index);
        INSERT INTO etcdd_batches VALUES (
            p_name, head.last_index, head.last_index, p_term,
            head.appended_bytes - length(p_data), p_data
        );
        RETURN NEXT head;
    END IF;
END $$;

-- `p_data` is null for a batch without entries.
CREATE FUNCTION etcdd_append(
    p_name text, p_cluster bigint, p_term bigint, p_leader bigint,
    p_after bigint, p_commit bigint, p_last bigint, p_data bytea
) RETURNS SETOF etcdd_heads LANGUAGE plpgsql SET enable_seqscan = off AS $$
DECLARE
    head etcdd_heads;
    size bigint := coalesce(length(p_data), 0);
BEGIN
    PERFORM etcdd_begin_write();
    UPDATE etcdd_heads
    SET beat = beat + 1, last_index = p_last, commit_index = greatest(commit_index, p_commit),
        appended_bytes = appended_bytes + size
    WHERE name = p_name AND cluster_id = p_cluster AND term = p_term AND leader = p_leader
        AND last_index = p_after
    RETURNING * INTO head;
    IF FOUND THEN
        IF p_data IS NOT NULL THEN
            INSERT INTO etcdd_batches
            VALUES (p_name, p_last, p_after + 1, p_term, head.appended_bytes - size, p_data);
        END IF;
        RETURN NEXT head;
    END IF;
END $$;

-- All statements of a STABLE function use the same snapshot.
CREATE FUNCTION etcdd_read(p_name text, p_first bigint, p_since bigint, p_bytes_max bigint)
RETURNS TABLE (
    head etcdd_heads, reign_terms bigint[], reign_leaders bigint[], reign_firsts bigint[],
    batch_terms bigint[], batch_firsts bigint[], batches bytea[]
) LANGUAGE plpgsql STABLE SET enable_seqscan = off SET enable_sort = off AS $$
DECLARE
    item record;
    bytes bigint := 0;
BEGIN
    PERFORM etcdd_begin_read();
    SELECT * INTO head FROM etcdd_heads WHERE name = p_name;
    IF NOT FOUND THEN
        RETURN;
    END IF;
    SELECT '{}', '{}', '{}', '{}', '{}', '{}'
    INTO reign_terms, reign_leaders, reign_firsts, batch_terms, batch_firsts, batches;
    FOR item IN SELECT * FROM etcdd_reigns WHERE name = p_name AND term >= p_since ORDER BY term
    LOOP
        reign_terms := array_append(reign_terms, item.term);
        reign_leaders := array_append(reign_leaders, item.leader);
        reign_firsts := array_append(reign_firsts, item.first_index);
    END LOOP;
    IF p_first > head.trimmed_index AND p_bytes_max > 0 THEN
        FOR item IN
            SELECT * FROM etcdd_batches WHERE name = p_name AND last_index >= p_first
            ORDER BY last_index
        LOOP
            batch_terms := array_append(batch_terms, item.term);
            batch_firsts := array_append(batch_firsts, item.first_index);
            batches := array_append(batches, item.data);
            bytes := bytes + length(item.data);
            EXIT WHEN bytes >= p_bytes_max;
        END LOOP;
    END IF;
    RETURN NEXT;
END $$;

-- A repeated call writes again, because a commit without a write waits for no standby.
CREATE FUNCTION etcdd_put_piece(
    p_name text, p_id bigint, p_number bigint, p_checksum bigint, p_data bytea
) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM etcdd_begin_write();
    INSERT INTO etcdd_pieces VALUES (p_name, p_id, p_number, p_checksum, p_data)
    ON CONFLICT (name, checkpoint_id, number) DO UPDATE SET checksum = p_checksum, data = p_data;
END $$;

CREATE FUNCTION etcdd_piece(p_name text, p_id bigint, p_number bigint)
RETURNS SETOF etcdd_pieces LANGUAGE plpgsql STABLE SET enable_seqscan = off AS $$
BEGIN
    PERFORM etcdd_begin_read();
    RETURN QUERY SELECT * FROM etcdd_pieces
    WHERE name = p_name AND checkpoint_id = p_id AND number = p_number;
END $$;

CREATE FUNCTION etcdd_put_checkpoint(
    p_name text, p_cluster bigint, p_fence_term bigint, p_leader bigint,
    p_id bigint, p_term bigint, p_index bigint, p_pieces bigint, p_bytes bigint
) RETURNS SETOF etcdd_heads LANGUAGE plpgsql SET enable_seqscan = off AS $$
BEGIN
    PERFORM etcdd_begin_write();
    PERFORM etcdd_lock_pieces(p_name);
    IF etcdd_has_pieces(p_name, p_id, p_pieces) THEN
        RETURN QUERY UPDATE etcdd_heads
        SET commit_index = greatest(commit_index, p_index), checkpoint_id = p_id,
            checkpoint_term = p_term, checkpoint_index = p_index, checkpoint_pieces = p_pieces,
            checkpoint_bytes = p_bytes
        WHERE name = p_name AND cluster_id = p_cluster AND term = p_fence_term
            AND leader = p_leader AND p_index BETWEEN coalesce(checkpoint_index, 0) AND last_index
        RETURNING *;
    END IF;
END $$;

-- Changes only the head. `etcdd_sweep` deletes the rows, without the head's lock.
CREATE FUNCTION etcdd_trim(p_name text, p_cluster bigint, p_term bigint, p_leader bigint)
RETURNS SETOF etcdd_heads LANGUAGE plpgsql SET enable_seqscan = off SET enable_sort = off AS $$
DECLARE
    head etcdd_heads;
    kept_from bigint;
BEGIN
    PERFORM etcdd_begin_write();
    -- The lock comes first, so that the next statement sees all batches of this head.
    UPDATE etcdd_heads SET trimmed_index = coalesce(checkpoint_index, trimmed_index)
    WHERE name = p_name AND cluster_id = p_cluster AND term = p_term AND leader = p_leader
    RETURNING * INTO head;
    IF FOUND THEN
        SELECT preceding_bytes INTO kept_from FROM etcdd_batches
        WHERE name = p_name AND last_index > head.trimmed_index ORDER BY last_index LIMIT 1;
        RETURN QUERY UPDATE etcdd_heads SET trimmed_bytes = coalesce(kept_from, appended_bytes)
        WHERE name = p_name RETURNING *;
    END IF;
END $$;

-- Deletes some trimmed batches, and some pieces of other checkpoints than the newest. Returns
-- whether there were any. A call deletes about 8 MiB of each, because the commits of appends wait
-- for the log that it writes.
CREATE FUNCTION etcdd_sweep(p_name text, p_cluster bigint, p_term bigint, p_leader bigint)
RETURNS boolean LANGUAGE plpgsql SET enable_seqscan = off SET enable_sort = off AS $$
DECLARE
    trimmed bigint;
    item record;
    bound bigint;
    bytes bigint := 0;
    deleted boolean := false;
BEGIN
    PERFORM etcdd_begin_write();
    PERFORM etcdd_lock_pieces(p_name);
    SELECT trimmed_index INTO trimmed FROM etcdd_heads
    WHERE name = p_name AND cluster_id = p_cluster AND term = p_term AND leader = p_leader;
    FOR item IN
        SELECT last_index, length(data) AS size FROM etcdd_batches
        WHERE name = p_name AND last_index <= trimmed ORDER BY last_index LIMIT 10000
    LOOP
        bound := item.last_index;
        bytes := bytes + item.size;
        EXIT WHEN bytes >= 8 * 1024 * 1024;
    END LOOP;
    DELETE FROM etcdd_batches WHERE name = p_name AND last_index <= bound;
    deleted := FOUND;
    -- This statement checks the fence in its own snapshot. So it sees no piece of a later leader.
    FOR item IN
        SELECT piece.checkpoint_id, piece.number FROM etcdd_pieces piece, etcdd_heads head
        WHERE piece.name = p_name AND head.name = p_name AND head.cluster_id = p_cluster
            AND head.term = p_term AND head.leader = p_leader
            AND piece.checkpoint_id IS DISTINCT FROM head.checkpoint_id
        LIMIT 8
    LOOP
        DELETE FROM etcdd_pieces
        WHERE name = p_name AND checkpoint_id = item.checkpoint_id AND number = item.number;
        deleted := true;
    END LOOP;
    RETURN deleted;
END $$;

-- For operators: deletes a cluster with all its data. Returns whether it existed.
CREATE FUNCTION etcdd_delete(p_name text) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    existed boolean;
BEGIN
    PERFORM etcdd_lock_pieces(p_name);
    DELETE FROM etcdd_heads WHERE name = p_name;
    existed := FOUND;
    DELETE FROM etcdd_reigns WHERE name = p_name;
    DELETE FROM etcdd_batches WHERE name = p_name;
    DELETE FROM etcdd_pieces WHERE name = p_name;
    RETURN existed;
END $$;
