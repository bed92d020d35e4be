package main

import "testing"

// `make mutants` is too slow for CI, so this catches the mutants that a change has made stale.
func TestMutantsMatchTheSource(t *testing.T) {
	t.Chdir("../..")
	for _, m := range mutants {
		if _, err := m.overlay(t.TempDir()); err != nil {
			t.Errorf("%s: %v", m.what, err)
		}
	}
}
