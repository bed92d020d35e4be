package main

import (
	"strings"
	"testing"
)

// writes counts calls to Write.
type writes struct {
	strings.Builder
	n int
}

func (w *writes) Write(b []byte) (int, error) {
	w.n++
	return w.Builder.Write(b)
}

func TestALongTableIsWrittenAtOnce(t *testing.T) {
	var w writes
	name := text("NAME", func(row string) string { return row })
	err := printTable(&cli{out: &w}, make([]string, 5000), []column[string]{name, name}, nil)
	if lines := strings.Count(w.String(), "\n"); err != nil || w.n != 1 || lines != 5001 {
		t.Errorf("%d lines took %d writes, %v", lines, w.n, err)
	}
}
