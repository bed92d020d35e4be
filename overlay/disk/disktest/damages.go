// Package disktest simulates file corruption and sync failures in tests.
package disktest

import (
	"bytes"
	"os"
	"testing"
)

// Damage is one kind of file corruption.
type Damage struct {
	Name string
	// Do returns the corrupted contents, or nil to remove the file. old is an earlier version, and
	// other is the same file from another node.
	Do func(current, old, other []byte) []byte
}

// Damages lists the kinds of corruption to test. It does not cover read-only disks.
var Damages = []Damage{
	{"missing", func(_, _, _ []byte) []byte { return nil }},
	{"empty", func(_, _, _ []byte) []byte { return []byte{} }},
	{"first half", func(current, _, _ []byte) []byte { return current[:len(current)/2] }},
	{"second half zeros", func(current, _, _ []byte) []byte {
		damaged := bytes.Clone(current)
		clear(damaged[len(damaged)/2:])
		return damaged
	}},
	{"of another node", func(_, _, other []byte) []byte { return other }},
	{"one day old", func(_, old, _ []byte) []byte { return old }},
}

// Flipped returns content with one bit flipped in every occurrence of text. All are changed because
// bbolt leaves stale copies in free pages.
func Flipped(t testing.TB, content, text []byte) []byte {
	t.Helper()
	if !bytes.Contains(content, text) {
		t.Fatalf("the file does not contain %q", text)
	}
	flipped := bytes.Clone(text)
	flipped[len(flipped)/2] ^= 1
	return bytes.ReplaceAll(content, text, flipped)
}

// Write writes b to a file, or removes the file if b is nil.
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

// Read returns a file's contents.
func Read(t testing.TB, path string) []byte {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return b
}
