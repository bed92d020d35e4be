// Package support gathers what somebody needs to know who is to find a fault of heddle on this
// host: one archive, without secrets, also while the daemon is down or hangs.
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

// Bounds of an archive.
const (
	MaxSize = 10 << 20 // bytes of the file
	MaxTime = 8 * time.Second

	// maxPart is how much of a part is kept, before it is compressed.
	maxPart = 4 << 20
	// atOnce is how many parts are read at the same time.
	atOnce = 8
)

// Part is a file of the archive.
type Part struct {
	Name string
	Read func(context.Context) ([]byte, error)
	End  bool // of what is too long the end is kept, as of a log
}

// Write reads all parts at the same time, and writes them in their order. What can't be read, or
// not in time, says so in the archive.
func Write(ctx context.Context, w io.Writer, now time.Time, parts []Part) error {
	ctx, cancel := context.WithTimeout(ctx, MaxTime)
	defer cancel()
	read := readAll(ctx, parts)
	counted := &counter{to: w}
	zip := gzip.NewWriter(counted)
	archive := tar.NewWriter(zip)
	for i, p := range parts {
		text := read[i]
		if room := MaxSize*9/10 - counted.n; len(text) > room { // as if nothing were compressed
			text = cut(text, max(room, 0), p.End)
		}
		h := &tar.Header{
			Name: "heddle-support/" + p.Name, Mode: 0o600, Size: int64(len(text)), ModTime: now,
		}
		if err := archive.WriteHeader(h); err != nil {
			return err
		}
		if _, err := archive.Write(text); err != nil {
			return err
		}
		if err := zip.Flush(); err != nil { // so that the size is known
			return err
		}
	}
	if err := archive.Close(); err != nil {
		return err
	}
	return zip.Close()
}

// readAll reads the parts, as text without secrets.
func readAll(ctx context.Context, parts []Part) [][]byte {
	out := make([][]byte, len(parts))
	turn := make(chan struct{}, atOnce)
	var all sync.WaitGroup
	for i, p := range parts {
		all.Go(func() {
			turn <- struct{}{}
			defer func() { <-turn }()
			out[i] = withoutSecrets(cut(readInTime(ctx, p), maxPart, p.End))
		})
	}
	all.Wait()
	return out
}

// readInTime does not wait for a part that heeds no context, as a file of a dead disk.
func readInTime(ctx context.Context, p Part) []byte {
	done := make(chan []byte, 1)
	go func() {
		text, err := p.Read(ctx)
		if err != nil {
			text = fmt.Appendf(text, "\nheddle: this part is not whole: %v\n", err)
		}
		done <- text
	}()
	select {
	case text := <-done:
		return text
	case <-ctx.Done():
	}
	select { // what heeds the context has something to say yet
	case text := <-done:
		return text
	case <-time.After(time.Second):
		return fmt.Appendf(nil, "heddle: this part was not read within %v\n", MaxTime)
	}
}

// cut shortens a text, and says so in it.
func cut(text []byte, most int, end bool) []byte {
	if len(text) <= most {
		return text
	}
	said := fmt.Appendf(nil, "\nheddle: %d bytes are left out here\n", len(text)-most)
	if end {
		return append(said, text[len(text)-most:]...)
	}
	return append(text[:most:most], said...)
}

// counter counts what is written.
type counter struct {
	to io.Writer
	n  int
}

func (c *counter) Write(b []byte) (int, error) {
	n, err := c.to.Write(b)
	c.n += n
	return n, err
}
