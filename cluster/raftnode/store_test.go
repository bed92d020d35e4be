package raftnode

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"
)

// The encoding of log entries is the same in all versions.
func TestLogEncodingIsStable(t *testing.T) {
	path := filepath.Join(t.TempDir(), logFile)
	db, err := bbolt.Open(path, 0o600, nil)
	if err != nil {
		t.Fatal(err)
	}
	if err := db.Update(func(tx *bbolt.Tx) error {
		b, err := tx.CreateBucket([]byte("logs"))
		if err != nil {
			return err
		}
		return b.Put([]byte("\x00\x00\x00\x00\x00\x00\x00\a"), []byte(
			"\x86\xaaAppendedAt\xaf\x01\x00\x00\x00\x0e\xe0\xe9,\xa5\x00\x00\x00\x06\xff\xff\xa4Data\xa4data\xaaExtensions\xa2\x01\x02\xa5Index\a\xa4Term\x03\xa4Type\x00"))
	}); err != nil {
		t.Fatal(err)
	}
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
	s, err := openFile(path)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	want := raft.Log{
		Index: 7, Term: 3, Data: []byte("data"), Extensions: []byte{1, 2},
		AppendedAt: time.Date(2026, 1, 2, 3, 4, 5, 6, time.UTC),
	}
	var got raft.Log
	if err := s.GetLog(7, &got); err != nil || !cmp.Equal(got, want) {
		t.Errorf("GetLog = %+v, %v", got, err)
	}
}
