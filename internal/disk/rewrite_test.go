package disk

import (
	"os"
	"path/filepath"
	"testing"
)

// What the kernel shows of a file after a write that failed is written to a new one, when nobody has
// the file open.
func TestRewrite(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file.db")
	if err := Rewrite(path); err != nil {
		t.Errorf("no file: %v", err)
	}
	if err := use(path); err != nil {
		t.Fatal(err)
	}
	before, _ := os.Stat(path)
	db, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	if Rewrite(path) == nil {
		t.Error("a file that is in use is replaced")
	}
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
	if err := Rewrite(path); err != nil {
		t.Fatal(err)
	}
	after, err := os.Stat(path)
	if err != nil || os.SameFile(before, after) || after.Size() < before.Size() {
		t.Errorf("it is the file from before: %v", err)
	}
	if err := use(path); err != nil {
		t.Error(err)
	}
}
