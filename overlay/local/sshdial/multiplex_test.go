//go:build unix

package sshdial

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestMultiplexerRefusesAnOlderHost(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	if err := os.WriteFile(filepath.Join(dir, "ssh"), []byte("#!/bin/sh\necho \"$GREETING\"\nexec cat 3>&1 >/dev/null\n"), 0o755); err != nil {
		t.Fatal(err)
	}

	for greeting, isRefused := range map[string]bool{Greeting: true, multiplexGreeting: false} {
		t.Setenv("GREETING", greeting)
		m := &Multiplexer{Host: Host{SSH: "n1"}}
		_, err := m.Dial(t.Context())
		if overlay.HasCode(err, overlay.CodeTooOld) != isRefused || !isRefused && err != nil {
			t.Errorf("after the greeting %q: got %v", greeting, err)
		}
		m.Close()
	}
}
