package main

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"

	"go.etcd.io/bbolt"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

const (
	// Four records with values of this size fill a page of 4 KiB.
	valueBytes      = 940
	recordBytes     = 1024
	recordsPerBatch = 20_000
	// The revision of an empty etcd is 1.
	firstRevision = 2
)

// inflate grows the snapshot of an empty etcd to at least size bytes. It appends to the bbolt database directly, which is
// far quicker than writing through etcd. The order of the keys is unrelated to the order of their revisions, and the last
// quarter of the records overwrites earlier keys.
func inflate(path string, size int64) {
	database := path + ".bolt"
	check(os.Rename(path, database))
	check(os.Truncate(database, must(os.Stat(database)).Size()-sha256.Size))
	db := must(bbolt.Open(database, 0o600, &bbolt.Options{NoSync: true, NoGrowSync: true, InitialMmapSize: int(2 * size)}))
	records := size / recordBytes
	keys := records - records/4
	random := rand.NewChaCha8([32]byte{})
	for batch := int64(0); batch < records; batch += recordsPerBatch {
		check(db.Update(func(tx *bbolt.Tx) error {
			bucket := tx.Bucket([]byte("key"))
			bucket.FillPercent = 1
			for record := batch; record < min(batch+recordsPerBatch, records); record++ {
				kv := &mvccpb.KeyValue{
					// Multiplication by an odd number permutes the 64-bit integers.
					Key:            fmt.Appendf(nil, "large/%016x", uint64(record%keys)*0x9e3779b97f4a7c15),
					Value:          make([]byte, valueBytes),
					CreateRevision: firstRevision + record%keys,
					ModRevision:    firstRevision + record,
					Version:        1 + record/keys,
				}
				must(random.Read(kv.Value))
				check(bucket.Put(revisionKey(kv.ModRevision), must(proto.Marshal(kv))))
				if isLatest := record+keys >= records; isLatest {
					printKey(kv)
				}
			}
			return nil
		}))
	}

	// Write the snapshot as etcd does: a consistent copy of the database, and then its SHA-256.
	file, hash := must(os.Create(path)), sha256.New()
	tx := must(db.Begin(false))
	must(tx.WriteTo(io.MultiWriter(file, hash)))
	must(file.Write(hash.Sum(nil)))
	check(errors.Join(tx.Rollback(), db.Close(), file.Close(), os.Remove(database)))
}

// revisionKey returns the key under which etcd stores the first change of a revision.
func revisionKey(revision int64) []byte {
	key := append(binary.BigEndian.AppendUint64(nil, uint64(revision)), '_')
	return binary.BigEndian.AppendUint64(key, 0)
}
