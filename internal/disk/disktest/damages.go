// Package disktest damages files as disks and people do.
package disktest

import (
	"bytes"
	"os"
	"testing"
)

// Damage is one way in which a file is not what it was.
type Damage struct {
	Name string
	// Do changes a file's content; nil removes it. old is what it held a day ago, other that of
	// another node.
	Do func(now, old, other []byte) []byte
}

// Damages are all of them but a read-only disk.
var Damages = []Damage{
	{"missing", func(_, _, _ []byte) []byte { return nil }},
	{"empty", func(_, _, _ []byte) []byte { return []byte{} }},
	{"first half", func(now, _, _ []byte) []byte { return now[:len(now)/2] }},
	{"second half zeros", func(now, _, _ []byte) []byte {
		return append(bytes.Clone(now[:len(now)/2]), make([]byte, len(now)-len(now)/2)...)
	}},
	{"of another node", func(_, _, other []byte) []byte { return other }},
	{"one day old", func(_, old, _ []byte) []byte { return old }},
}

// Flipped is a file with one bit flipped of some bytes, wherever they are: bbolt leaves old ones in
// free pages.
func Flipped(t testing.TB, now, what []byte) []byte {
	t.Helper()
	if !bytes.Contains(now, what) {
		t.Fatalf("the file has no %q", what)
	}
	other := bytes.Clone(what)
	other[len(other)/2] ^= 1
	return bytes.ReplaceAll(now, what, other)
}

// Write makes a file hold b, or removes it.
func Write(t testing.TB, path string, b []byte) {
	t.Helper()
	err := os.Remove(path)
	if b != nil {
		err = os.WriteFile(path, b, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// Read is what a file holds.
func Read(t testing.TB, path string) []byte {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return b
}
