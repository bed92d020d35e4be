package raftnode

import (
	"context"
	"fmt"
	"io"
	"log/slog"

	"github.com/hashicorp/go-hclog"
)

// logSink forwards the library's log at debug level. The daemon itself logs what operators need to
// know.
type logSink struct{ log *slog.Logger }

func (s logSink) Accept(_ string, raftLevel hclog.Level, msg string, args ...any) {
	level := slog.LevelDebug
	if raftLevel == hclog.Trace {
		level -= 4
	}
	if !s.log.Enabled(context.Background(), level) {
		return
	}

	for i, arg := range args {
		if format, ok := arg.(hclog.Format); ok {
			args[i] = fmt.Sprintf(format[0].(string), format[1:]...)
		}
	}
	s.log.Log(context.Background(), level, "raft: "+msg, args...)
}

func newLogger(log *slog.Logger) hclog.Logger {
	l := hclog.NewInterceptLogger(&hclog.LoggerOptions{Output: io.Discard, Level: hclog.Off})
	l.RegisterSink(logSink{log})
	return l
}
