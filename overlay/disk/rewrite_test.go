package disk

import (
	"os"
	"path/filepath"
	"testing"
)

// Rewrite replaces a file with a new inode, but only if the file is not in use.
func TestRewrite(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file.db")
	if err := Rewrite(path); err != nil {
		t.Errorf("Rewrite of a missing file: %v", err)
	}
	if err := readAndWrite(path); err != nil {
		t.Fatal(err)
	}
	before, _ := os.Stat(path)
	db, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	if Rewrite(path) == nil {
		t.Error("Rewrite replaced a file that is in use")
	}
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
	if err := Rewrite(path); err != nil {
		t.Fatal(err)
	}
	after, err := os.Stat(path)
	if err != nil || os.SameFile(before, after) || after.Size() < before.Size() {
		t.Errorf("the file was not replaced: %v", err)
	}
	if err := readAndWrite(path); err != nil {
		t.Error(err)
	}
}
