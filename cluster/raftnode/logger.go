package raftnode

import (
	"context"
	"fmt"
	"io"
	"log/slog"

	"github.com/hashicorp/go-hclog"
)

// sink forwards the library's log at debug level. The daemon itself logs what operators need to
// know.
type sink struct{ log *slog.Logger }

func (s sink) Accept(_ string, level hclog.Level, msg string, args ...any) {
	at := slog.LevelDebug
	if level == hclog.Trace {
		at -= 4
	}
	if !s.log.Enabled(context.Background(), at) {
		return
	}
	for i, a := range args {
		if f, is := a.(hclog.Format); is {
			args[i] = fmt.Sprintf(f[0].(string), f[1:]...)
		}
	}
	s.log.Log(context.Background(), at, "raft: "+msg, args...)
}

func newLogger(log *slog.Logger) hclog.Logger {
	l := hclog.NewInterceptLogger(&hclog.LoggerOptions{Output: io.Discard, Level: hclog.Off})
	l.RegisterSink(sink{log})
	return l
}
