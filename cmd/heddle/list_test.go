package main

import (
	"strings"
	"testing"
)

// countingWriter counts calls to Write.
type countingWriter struct {
	strings.Builder
	n int
}

func (w *countingWriter) Write(b []byte) (int, error) {
	w.n++
	return w.Builder.Write(b)
}

func TestPrintTableUsesOneWrite(t *testing.T) {
	var w countingWriter
	name := text("NAME", func(row string) string { return row })
	err := printTable(&cli{out: &w}, make([]string, 5000), []column[string]{name, name}, nil)
	if lines := strings.Count(w.String(), "\n"); err != nil || w.n != 1 || lines != 5001 {
		t.Errorf("%d lines took %d writes, %v", lines, w.n, err)
	}
}
