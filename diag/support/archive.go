// Package support builds a support bundle: an archive of diagnostic data about this host, with
// secrets redacted. It works even if the daemon is stopped or hung.
package support

import (
	"archive/tar"
	"compress/gzip"
	"context"
	"fmt"
	"io"
	"sync"
	"time"
)

// Limits of an archive.
const (
	MaxSize = 10 << 20 // compressed, in bytes
	MaxTime = 8 * time.Second

	// maxPart limits the uncompressed size of a part.
	maxPart = 4 << 20
	// maxConcurrent is how many parts are read at the same time.
	maxConcurrent = 8
)

// Part is one file in the archive.
type Part struct {
	Name     string
	Read     func(context.Context) ([]byte, error)
	KeepTail bool // keep the end rather than the start when truncating, as for a log
}

// Write reads the parts concurrently and writes them to w in order. If a part fails or times out,
// its file contains the error.
func Write(ctx context.Context, w io.Writer, now time.Time, parts []Part) error {
	ctx, cancel := context.WithTimeout(ctx, MaxTime)
	defer cancel()
	contents := readAll(ctx, parts)

	compressed := &countingWriter{to: w}
	zip := gzip.NewWriter(compressed)
	archive := tar.NewWriter(zip)
	for i, p := range parts {
		text := contents[i]
		room := MaxSize*9/10 - compressed.n // assumes that text does not compress
		if len(text) > room {
			text = truncate(text, max(room, 0), p.KeepTail)
		}

		header := &tar.Header{
			Name:    "heddle-support/" + p.Name,
			Mode:    0o600,
			Size:    int64(len(text)),
			ModTime: now,
		}
		if err := archive.WriteHeader(header); err != nil {
			return err
		}
		if _, err := archive.Write(text); err != nil {
			return err
		}
		if err := zip.Flush(); err != nil { // brings compressed.n up to date
			return err
		}
	}

	if err := archive.Close(); err != nil {
		return err
	}
	return zip.Close()
}

// readAll reads the parts and redacts their secrets.
func readAll(ctx context.Context, parts []Part) [][]byte {
	out := make([][]byte, len(parts))
	slots := make(chan struct{}, maxConcurrent)
	var wg sync.WaitGroup

	for i, p := range parts {
		wg.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			out[i] = redact(truncate(readWithTimeout(ctx, p), maxPart, p.KeepTail))
		})
	}
	wg.Wait()
	return out
}

// readWithTimeout reads a part, and gives up on one that ignores ctx, such as a file on a failed
// disk.
func readWithTimeout(ctx context.Context, p Part) []byte {
	done := make(chan []byte, 1)
	go func() {
		text, err := p.Read(ctx)
		if err != nil {
			text = fmt.Appendf(text, "\nheddle: this part is incomplete: %v\n", err)
		}
		done <- text
	}()

	select {
	case text := <-done:
		return text
	case <-ctx.Done():
	}

	select { // give a canceled part time to return its partial output
	case text := <-done:
		return text
	case <-time.After(time.Second):
		return fmt.Appendf(nil, "heddle: this part was not read within %v\n", MaxTime)
	}
}

// truncate truncates text to limit bytes, and adds a note if it did.
func truncate(text []byte, limit int, keepTail bool) []byte {
	if len(text) <= limit {
		return text
	}
	note := fmt.Appendf(nil, "\nheddle: %d bytes omitted\n", len(text)-limit)
	if keepTail {
		return append(note, text[len(text)-limit:]...)
	}
	return append(text[:limit:limit], note...)
}

// countingWriter counts the bytes written through it.
type countingWriter struct {
	to io.Writer
	n  int
}

func (c *countingWriter) Write(b []byte) (int, error) {
	n, err := c.to.Write(b)
	c.n += n
	return n, err
}
