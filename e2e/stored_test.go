//go:build linux

package e2e

import (
	"archive/tar"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// format1 is the commit that defines storage format 1. storedFile holds the data directories of
// three managers and two workers of that commit, killed at the same time. To regenerate it, run `go
// test ./e2e -run TestStoredFormat -store`.
const (
	format1    = "88a9634ffd8edb67f6174ce803359cfcfd57db42"
	storedFile = "testdata/format1.tar.gz"
	saidFile   = "said.json" // in the archive: the output of listCommands before shutdown
)

var store = flag.Bool("store", false, "regenerate "+storedFile+" with a build of commit "+format1[:7])

// listCommands show the state that must survive.
var listCommands = []string{"node ls", "network ls", "service ls", "token ls", "endpoint ls"}

// volatileFields may differ after a restart.
var volatileFields = map[string]bool{
	"Status": true, "ManagerStatus": true, "State": true, "Health": true, "Version": true, "Backends": true,
	"Hostname": true, "Participants": true, "Endpoints": true,
}

// A cluster that was shut down with data in format 1 resumes on this build with nothing lost.
func TestStoredFormat(t *testing.T) {
	t.Parallel()
	if *store {
		makeStored(t)
	}
	dir := t.TempDir() // must outlive the hosts, which run programs from it
	w := startHosts(t, cluster.Config{Managers: 3, Workers: 2})
	for _, h := range w.Hosts() {
		if err := h.StopDaemon(); err != nil {
			t.Fatal(err)
		}
	}
	said := w.unpack(storedFile)
	// Tokens, certificates and keys expire, so set the clocks to an hour after the data was stored.
	stored, err := time.Parse(time.RFC3339, fmt.Sprint(said["token ls"][0]["Created"]))
	if err != nil {
		t.Fatal(err)
	}
	w.setClock(dir, time.Until(stored.Add(time.Hour)), w.Hosts()...)
	for _, h := range w.Hosts() {
		w.sh(h, "echo 5bca2e8e-0000-4000-8000-000000000001 > /run/boot && mount --bind /run/boot /proc/sys/kernel/random/boot_id")
		if err := h.StartDaemon(); err != nil {
			t.Fatal(err)
		}
	}
	w.soon(2*patience, "a write", func(ctx context.Context) error {
		_, err := w.Do(ctx, w.Host(4), "network", "create", "after")
		return err
	})
	for line, before := range said {
		w.soon(testenv.Timeout, line+" shows all stored rows", func(ctx context.Context) error {
			var now []map[string]any
			if err := w.JSON(ctx, w.Host(1), &now, append(strings.Fields(line), "--format", "json")...); err != nil {
				return err
			}
			return containsRows(now, before)
		})
	}
	for _, h := range w.Hosts()[1:] {
		w.reaches(h, "web-"+h.Name(), w.endpoint(w.Host(1), "web-n1"))
	}
}

// containsRows returns an error for each row of before that is missing from now or has changed.
func containsRows(now, before []map[string]any) error {
	byID := map[any]map[string]any{}
	for _, row := range now {
		byID[row["ID"]] = row
	}
	var errs []error
	for _, row := range before {
		for field, value := range row {
			if is := byID[row["ID"]][field]; !volatileFields[field] && fmt.Sprint(is) != fmt.Sprint(value) {
				errs = append(errs, fmt.Errorf("%v: %s is %v, want %v", row["Name"], field, is, value))
			}
		}
	}
	return errors.Join(errs...)
}

// makeStored creates one object of each kind in a format 1 cluster and writes storedFile.
func makeStored(t *testing.T) {
	w := start(t, cluster.Config{Managers: 3, Workers: 2, Lab: lab.Config{Bin: filepath.Dir(build(t, format1))}})
	m := w.Host(1)
	w.ok(m, "network", "create", "front", "--ipv6", "--label", "tier=front")
	w.ok(m, "network", "create", "back", "--internal", "--subnet", "10.99.0.0/24")
	w.ok(m, "network", "create", "sealed", "--encrypted")
	w.ok(m, "network", "create", "gone")
	w.ok(m, "network", "rm", "gone")
	w.ok(m, "service", "create", "shop", "--network", "front", "--port", "80:8080", "--publish", "8080:8080")
	w.ok(m, "token", "create", "worker", "--uses", "3")
	for _, h := range w.Hosts() {
		w.ok(h, "attach", "web-"+h.Name(), "--network", "front", "--alias", "web", "--label", "app=shop")
		w.ok(h, "attach", "db-"+h.Name(), "--network", "back")
	}
	said := map[string][]map[string]any{}
	for _, line := range listCommands {
		var rows []map[string]any
		w.decode(m, &rows, append(strings.Fields(line), "--format", "json")...)
		if len(rows) == 0 {
			t.Errorf("%s lists nothing", line)
		}
		said[line] = rows
	}
	for _, h := range w.Hosts() {
		if err := h.KillDaemon(); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.pack(storedFile, said); err != nil {
		t.Fatal(err)
	}
}

const stateDir = "/var/lib/heddle"

// pack archives the hosts' data directories together with the command output in said.
func (w world) pack(file string, said any) (err error) {
	f, err := os.Create(file)
	if err != nil {
		return err
	}
	z, _ := gzip.NewWriterLevel(f, gzip.BestCompression)
	out := tar.NewWriter(z)
	defer func() { err = errors.Join(err, out.Close(), z.Close(), f.Close()) }()
	add := func(name string, b []byte) error {
		err := out.WriteHeader(&tar.Header{Name: name, Mode: 0o600, Size: int64(len(b))})
		if err == nil {
			_, err = out.Write(b)
		}
		return err
	}
	b, err := json.MarshalIndent(said, "", " ")
	if err == nil {
		err = add(saidFile, b)
	}
	for _, h := range w.Hosts() {
		dir := os.DirFS(h.Path(stateDir))
		err = errors.Join(err, fs.WalkDir(dir, ".", func(path string, d fs.DirEntry, err error) error {
			if err != nil || !d.Type().IsRegular() {
				return err
			}
			b, err := fs.ReadFile(dir, path)
			if err != nil {
				return err
			}
			return add(filepath.Join(h.Name(), path), b)
		}))
	}
	return err
}

// unpack extracts an archive into the hosts' data directories and returns the saved command output.
func (w world) unpack(file string) (said map[string][]map[string]any) {
	w.t.Helper()
	f, err := os.Open(file)
	if err != nil {
		w.t.Fatal(err)
	}
	defer f.Close()
	z, err := gzip.NewReader(f)
	if err != nil {
		w.t.Fatal(err)
	}
	for in := tar.NewReader(z); ; {
		head, err := in.Next()
		if errors.Is(err, io.EOF) {
			return said
		}
		if err != nil {
			w.t.Fatal(err)
		}
		b, err := io.ReadAll(in)
		if err == nil && head.Name == saidFile {
			err = json.Unmarshal(b, &said)
		} else if err == nil {
			host, path, _ := strings.Cut(head.Name, "/")
			var n int
			_, err = fmt.Sscanf(host, "n%d", &n)
			path = w.Host(n).Path(filepath.Join(stateDir, path))
			err = errors.Join(err, os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, b, 0o600))
		}
		if err != nil {
			w.t.Fatal(err)
		}
	}
}
