package main

import "testing"

func TestWorkloadName(t *testing.T) {
	for command, want := range map[string]string{
		"curl": "curl-42", "/usr/bin/python3.13": "python3.13-42", "./_a b": "a-b-42", "..": "run-42",
		"heddle": "heddle-42", "heddle-demo": "heddle-demo-42",
	} {
		if got := defaultWorkloadName(command, 42); got != want {
			t.Errorf("%s is workload %s, want %s", command, got, want)
		}
	}
}
