//go:build linux

package dockerd

import (
	"archive/tar"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// Busybox is the image that ImportBusybox creates. It has a shell and tools such as ping, wget,
// nslookup, nc and httpd.
const Busybox = "busybox"

// ImportBusybox creates the Busybox image from the machine's busybox binary, which must be static
// (Debian's busybox-static).
func (e *Engine) ImportBusybox(ctx context.Context) error {
	program, err := exec.LookPath("busybox")
	if err != nil {
		return errors.New("busybox is not installed; apt-get install busybox-static")
	}
	list, err := exec.CommandContext(ctx, program, "--list").Output()
	if err != nil {
		return fmt.Errorf("failed to list busybox applets: %w", err)
	}
	return e.Import(ctx, Busybox, "bin/busybox", program, strings.Fields(string(list))...)
}

// Import creates an image that contains file at path, and a symbolic link to it in the same
// directory for each of names.
func (e *Engine) Import(ctx context.Context, image, path, file string, names ...string) error {
	f, err := os.Open(file)
	if err != nil {
		return err
	}
	defer f.Close()
	r, w := io.Pipe()
	defer r.Close()
	go func() {
		// Docker 29 would compress a plain tar.
		stored, _ := gzip.NewWriterLevel(w, gzip.NoCompression) // the level is valid
		w.CloseWithError(errors.Join(writeImage(stored, f, path, names), stored.Close()))
	}()
	output, err := e.Send(ctx, "POST", "/images/create?fromSrc=-&repo="+image, "application/x-tar", r)
	if err == nil && strings.Contains(string(output), `"error"`) {
		err = errors.New(string(output))
	}
	if err != nil {
		return fmt.Errorf("%s: failed to import image %s: %w", e.host.Name(), image, err)
	}
	return nil
}

func writeImage(to io.Writer, program *os.File, path string, names []string) error {
	st, err := program.Stat()
	if err != nil {
		return err
	}
	w := tar.NewWriter(to)
	if err := w.WriteHeader(&tar.Header{Name: path, Mode: 0o755, Size: st.Size()}); err != nil {
		return err
	}
	if _, err := io.Copy(w, program); err != nil {
		return err
	}
	dir, base := filepath.Split(path)
	for _, name := range names {
		if name == base {
			continue
		}
		if err := w.WriteHeader(&tar.Header{
			Typeflag: tar.TypeSymlink, Name: dir + name, Linkname: base,
		}); err != nil {
			return err
		}
	}
	return w.Close()
}
