package main

import (
	"fmt"
	"time"
)

// since formats how long ago t was.
func (c *cli) since(t time.Time) string {
	if t.IsZero() {
		return "never"
	}
	return roughDuration(max(c.now().Sub(t), 0)) + " ago"
}

// roughDuration formats d in its largest whole unit.
func roughDuration(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d >= day:
		return fmt.Sprintf("%dd", d/day)
	case d >= time.Hour:
		return fmt.Sprintf("%dh", d/time.Hour)
	case d >= time.Minute:
		return fmt.Sprintf("%dm", d/time.Minute)
	case d >= time.Second:
		return fmt.Sprintf("%ds", d/time.Second)
	}
	return fmt.Sprintf("%dms", d.Milliseconds())
}
