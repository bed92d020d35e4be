package raftnode

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
)

// The library logs at debug level, in the daemon's format.
func TestLibraryLogsAtDebugLevel(t *testing.T) {
	for level, want := range map[slog.Level]string{
		slog.LevelInfo:  "",
		slog.LevelDebug: `level=DEBUG msg="raft: initial configuration" index=1 servers="[a b]"`,
	} {
		var out bytes.Buffer
		log := newLogger(slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: level})))
		log.Error("initial configuration", "index", 1, "servers", hclog.Fmt("%+v", []string{"a", "b"}))
		_, line, _ := strings.Cut(strings.TrimSpace(out.String()), " ")
		if line != want {
			t.Errorf("at level %s: %q, want %q", level, line, want)
		}
	}
}
