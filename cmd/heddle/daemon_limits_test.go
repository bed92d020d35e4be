package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/internal/textfile"
)

func TestConfigFileLimits(t *testing.T) {
	path := filepath.Join(t.TempDir(), "heddle.toml")
	for want, text := range map[string]string{
		"too long":          "[" + strings.Repeat("x", 40_000) + "]\na = 1",
		"nested too deeply": "a = " + strings.Repeat("{a=", 10_000),
		"too large":         strings.Repeat("#", textfile.MaxSize+1),
		"control-port":      "control-port = " + strings.Repeat("9", 100_000),
		"invalid log-level": "log-level = '" + strings.Repeat("x", 100_000) + "'",
	} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		_, err := daemonFlags{file: path}.config(func(flag string) bool { return flag == "config" })
		if err == nil || !strings.Contains(err.Error(), want) || len(err.Error()) > 600 {
			t.Errorf("got %.700v, want a short error with %q", err, want)
		}
	}
}
