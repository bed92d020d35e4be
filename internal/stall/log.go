package stall

import (
	"fmt"
	"io"
	"sync/atomic"
	"time"
)

const (
	logTimeout     = 250 * time.Millisecond
	maxQueuedLines = maxOverdue
)

// Log writes lines to a destination that may block. While it does, Log queues some lines and drops
// the rest. Otherwise a line is written when Write returns, so a crash loses none.
type Log struct {
	To io.Writer

	queue   Queue
	dropped atomic.Int64
}

// Write writes one line. It never fails, because the error could not be reported anywhere.
func (l *Log) Write(line []byte) (int, error) {
	if l.queue.Overdue() >= maxQueuedLines {
		l.dropped.Add(1)
		return len(line), nil
	}

	var text []byte
	if n := l.dropped.Swap(0); n > 0 {
		text = fmt.Appendf(nil, "time=%s level=WARN msg=\"dropped log lines while the log was blocked\" lines=%d\n",
			time.Now().Format(time.RFC3339), n)
	}
	text = append(text, line...)

	_ = l.queue.Do(logTimeout, func() error {
		_, err := l.To.Write(text)
		return err
	})
	return len(line), nil
}
