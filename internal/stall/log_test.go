package stall

import (
	"bufio"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestBlockedLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, w := io.Pipe()
		log, start := &Log{To: w}, time.Now()
		for i := range maxQueuedLines + 7 {
			fmt.Fprintln(log, i)
		}
		if waited := time.Since(start); waited != logTimeout {
			t.Errorf("the writes waited %s, want %s", waited, logTimeout)
		}

		lines := bufio.NewScanner(r)
		for i := range maxQueuedLines {
			if lines.Scan(); lines.Text() != fmt.Sprint(i) {
				t.Fatalf("line %d is %q", i, lines.Text())
			}
		}

		synctest.Wait()
		fmt.Fprintln(log, "next")
		if lines.Scan(); !strings.HasSuffix(lines.Text(), "lines=7") {
			t.Errorf("got %q, want a report of 7 dropped lines", lines.Text())
		}
	})
}
