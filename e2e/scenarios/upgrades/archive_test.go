//go:build linux

package upgrades

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// An archive holds what one version has stored, by file name. The directories n1, n2 and n3 are the
// state directories of three managers, and n4 is a worker's. All were killed at the same time.
type archive map[string][]byte

// The other files of an archive. Early versions lack some.
const (
	timeFile      = "time"         // when the archive was written, in the format of RFC 3339
	reportsFile   = "reports.json" // see archive.reports
	backupFile    = "backup"
	clusterFile   = "cluster.toml"
	unlockKeyFile = "unlock-key" // only with autolock
)

func archivePath(commit string) string { return filepath.Join("testdata", commit[:8]+".tar.gz") }

// reports returns what the version itself printed with --format json, by host and command.
func (a archive) reports() (all map[string]map[string]any, err error) {
	err = json.Unmarshal(a[reportsFile], &all)
	return all, err
}

// install copies a host's archived files to its state directory.
func (a archive) install(h *lab.Host) (err error) {
	for name, content := range a {
		if name, ok := strings.CutPrefix(name, h.Name()+"/"); ok {
			path := h.Path(filepath.Join(harness.StateDir, name))
			err = errors.Join(err, os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, content, 0o600))
		}
	}
	return err
}

func readArchive(path string) (archive, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	unzipped, err := gzip.NewReader(file)
	if err != nil {
		return nil, err
	}

	a, in := archive{}, tar.NewReader(unzipped)
	for {
		header, err := in.Next()
		if errors.Is(err, io.EOF) {
			return a, nil
		}
		if err == nil {
			a[header.Name], err = io.ReadAll(in)
		}
		if err != nil {
			return nil, err
		}
	}
}

func (a archive) write(path string) error {
	var buf bytes.Buffer
	zipped, err := gzip.NewWriterLevel(&buf, gzip.BestCompression)
	if err != nil {
		return err
	}

	out := tar.NewWriter(zipped)
	for _, name := range slices.Sorted(maps.Keys(a)) {
		if err := out.WriteHeader(&tar.Header{Name: name, Mode: 0o600, Size: int64(len(a[name]))}); err != nil {
			return err
		}
		if _, err := out.Write(a[name]); err != nil {
			return err
		}
	}
	if err := errors.Join(out.Close(), zipped.Close()); err != nil {
		return err
	}
	return os.WriteFile(path, buf.Bytes(), 0o644)
}
