-- A few rows for each table of pagila. They are our own: the rows that pagila ships take 3 MB.
--
-- schema.sql is pagila-schema.sql of https://github.com/devrimgunduz/pagila at the tag pagila-v3.1.0, unchanged. It is by
-- Devrim Gündüz and contributors, under the licence in LICENSE.txt. Later versions need PostgreSQL 18 and pgvector.
SET search_path = public;
INSERT INTO country SELECT n, 'Country ' || n, '2022-02-15' FROM generate_series(1, 10) n;
INSERT INTO city SELECT n, 'City ' || n, n % 10 + 1, '2022-02-15' FROM generate_series(1, 20) n;
INSERT INTO address SELECT n, n || ' Main Street', NULL, 'Centre', n % 20 + 1, '', '555' || n, '2022-02-15'
  FROM generate_series(1, 40) n;
INSERT INTO store SELECT n, n, n, '2022-02-15' FROM generate_series(1, 2) n;
INSERT INTO staff SELECT n, 'Staff', 'No. ' || n, n, NULL, n, true, 'staff' || n, NULL, '2022-02-15', decode('89504e00', 'hex')
  FROM generate_series(1, 2) n;
INSERT INTO customer SELECT n, n % 2 + 1, 'Customer', 'No. ' || n, n || '@example.org', n, true, '2022-02-14', '2022-02-15', 1
  FROM generate_series(1, 40) n;
INSERT INTO language SELECT n, 'Language ' || n, '2022-02-15' FROM generate_series(1, 3) n;
INSERT INTO category SELECT n, 'Category ' || n, '2022-02-15' FROM generate_series(1, 5) n;
INSERT INTO actor SELECT n, 'Actor', 'No. ' || n, '2022-02-15' FROM generate_series(1, 20) n;
INSERT INTO film (film_id, title, description, release_year, language_id, rating, last_update, special_features)
  SELECT n, 'Film ' || n, 'A story of ' || n || ' dogs', 2000 + n % 20, n % 3 + 1, (enum_range(NULL::mpaa_rating))[n % 5 + 1],
    '2022-02-15', ARRAY['Trailers', 'Deleted Scenes']
  FROM generate_series(1, 50) n;
INSERT INTO film_actor SELECT n % 20 + 1, n / 3 + 1, '2022-02-15' FROM generate_series(0, 149) n;
INSERT INTO film_category SELECT n, n % 5 + 1, '2022-02-15' FROM generate_series(1, 50) n;
INSERT INTO inventory SELECT n, n % 50 + 1, n % 2 + 1, '2022-02-15' FROM generate_series(1, 100) n;
INSERT INTO rental SELECT n, timestamptz '2022-01-02' + n * interval '10 hours', n % 100 + 1, n % 40 + 1, NULL, n % 2 + 1,
    '2022-02-15'
  FROM generate_series(1, 400) n;
INSERT INTO payment SELECT rental_id, customer_id, staff_id, rental_id, rental_id % 9 + 0.99, rental_date FROM rental;
-- As in pagila's own data, the sequences are past the rows. A revert would otherwise advance them, and stock PostgreSQL would not.
SELECT setval(oid, 1000) FROM pg_class WHERE relkind = 'S' AND relnamespace = 'public'::regnamespace;
