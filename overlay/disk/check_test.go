package disk

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"go.etcd.io/bbolt"
)

// sample returns a database with large and small buckets, long values and freed pages.
func sample(t *testing.T) []byte {
	t.Helper()
	path := filepath.Join(t.TempDir(), "sample.db")
	db, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	db.NoSync = true
	for round := range 20 {
		if err := db.Update(func(tx *bbolt.Tx) error {
			for _, name := range []string{"large", "small", "empty"} {
				b, err := tx.CreateBucketIfNotExists([]byte(name))
				if err != nil {
					return err
				}
				for i := range map[string]int{"large": 300, "small": 2}[name] {
					key := fmt.Appendf(nil, "%s %d", name, i*round)
					if err := b.Put(key, bytes.Repeat(key, 1+i%7*100)); err != nil {
						return err
					}
				}
			}
			return nil
		}); err != nil {
			t.Fatal(err)
		}
	}
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
	if tx, err := LatestTxID(path); err != nil || tx < 20 {
		t.Errorf("Tx = %d, %v; want at least 20", tx, err)
	}
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// readAndWrite opens a database, reads all of it, and writes to it.
func readAndWrite(path string) error {
	db, err := Open(path)
	if err != nil {
		return err
	}
	defer db.Close()
	db.NoSync = true
	return db.Update(func(tx *bbolt.Tx) error {
		err := tx.ForEach(func(_ []byte, b *bbolt.Bucket) error {
			return b.ForEach(func(_, _ []byte) error { return nil })
		})
		if err != nil {
			return err
		}
		b, err := tx.CreateBucketIfNotExists([]byte("more"))
		if err != nil {
			return err
		}
		return b.Put([]byte("k"), make([]byte, 20000))
	})
}

// Without the check, most of these files crash the process in bbolt.
func TestCorruptFileReturnsError(t *testing.T) {
	intact := sample(t)
	random := rand.New(rand.NewPCG(1, 2))
	changed := func(f func(b []byte) []byte) []byte { return f(bytes.Clone(intact)) }
	cases := map[string]struct {
		b    []byte
		want error
	}{
		"intact":      {intact, nil},
		"empty":       {nil, nil},
		"first half":  {intact[:len(intact)/2], ErrCorrupt},
		"one byte":    {intact[:1], ErrCorrupt},
		"second half": {changed(func(b []byte) []byte { clear(b[len(b)/2:]); return b }), ErrCorrupt},
		"first pages": {changed(func(b []byte) []byte { clear(b[:2*os.Getpagesize()]); return b }), ErrCorrupt},
		"text":        {bytes.Repeat([]byte("text"), 10000), ErrCorrupt},
	}
	path := filepath.Join(t.TempDir(), "file.db")
	try := func(name string, b []byte) error {
		if err := os.WriteFile(path, b, 0o600); err != nil {
			t.Fatal(err)
		}
		err := readAndWrite(path)
		if err != nil && !errors.Is(err, ErrCorrupt) {
			t.Errorf("%s: %v", name, err)
		}
		return err
	}
	for name, c := range cases {
		if err := try(name, c.b); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
	flipped := func(at int, bit byte) error {
		b := changed(func(b []byte) []byte { b[at] ^= bit; return b })
		return try(fmt.Sprintf("bit %#x of byte %d", bit, at), b)
	}
	for range 150 { // a flip anywhere may go undetected, but must not crash
		at := random.IntN(len(intact)) &^ (os.Getpagesize() - 1)
		if random.IntN(2) == 0 {
			at += random.IntN(400) // headers and elements
		} else {
			at += random.IntN(os.Getpagesize())
		}
		_ = flipped(at, 1<<random.IntN(8))
	}
	pages := pagesInUse(t, intact)
	for range 40 { // a flip in a page's ID or flags must be detected
		page := pages[random.IntN(len(pages))]
		at, bit := page*os.Getpagesize()+random.IntN(10), byte(1)<<random.IntN(8)
		if flipped(at, bit) == nil {
			t.Errorf("flipping bit %#x of byte %d, in the header of page %d, was not detected", bit, at, page)
		}
	}
}

// pagesInUse returns the pages that hold data, excluding overflow pages.
func pagesInUse(t *testing.T, intact []byte) (pages []int) {
	t.Helper()
	m, err := newestMeta(bytes.NewReader(intact))
	if err != nil {
		t.Fatal(err)
	}
	c := checker{file: bytes.NewReader(intact), meta: m, visited: make([]bool, m.pageCount)}
	if err := c.tree(m.root, nil, nil, 0); err != nil {
		t.Fatal(err)
	}
	for page, used := range c.visited {
		if used && byteOrder.Uint64(intact[page*os.Getpagesize():]) == uint64(page) {
			pages = append(pages, page)
		}
	}
	if len(pages) < 5 {
		t.Fatalf("only pages %d are in use", pages)
	}
	return pages
}
