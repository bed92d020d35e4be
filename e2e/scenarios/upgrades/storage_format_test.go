//go:build linux

package upgrades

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
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// storedFile holds the data directories of three managers and two workers of the commit
// harness.Format1, killed at the same time. To regenerate it, run
// `go test ./e2e/scenarios/upgrades -run TestStoredFormat -store`.
const (
	storedFile   = "../../testdata/format1.tar.gz"
	listingsFile = "said.json" // in the archive: the output of listCommands before shutdown
)

var regenerateStored = flag.Bool("store", false, "regenerate "+storedFile+" with a build of commit "+harness.Format1[:7])

// listCommands show the state that must survive.
var listCommands = []string{"node ls", "network ls", "service ls", "token ls", "endpoint ls"}

// volatileFields may differ after a restart.
var volatileFields = map[string]bool{
	"Status": true, "ManagerStatus": true, "State": true, "Health": true, "Version": true, "Backends": true,
	"Hostname": true, "Participants": true, "Endpoints": true,
}

// A cluster that was shut down with data in format 1 resumes on this build with nothing lost.
//
//heddle:tier core
func TestStoredFormat(t *testing.T) {
	harness.Parallel(t)
	if *regenerateStored {
		writeStoredFile(t)
	}
	dir := t.TempDir() // must outlive the hosts, which run programs from it
	env := harness.StartHosts(t, cluster.Config{Managers: 3, Workers: 2})
	for _, h := range env.Hosts() {
		if err := h.StopDaemon(); err != nil {
			t.Fatal(err)
		}
	}
	listings := unpackState(env, storedFile)
	// Tokens, certificates and keys expire, so set the clocks to an hour after the data was stored.
	stored, err := time.Parse(time.RFC3339, fmt.Sprint(listings["token ls"][0]["Created"]))
	if err != nil {
		t.Fatal(err)
	}
	env.SetClock(dir, time.Until(stored.Add(time.Hour)), env.Hosts()...)
	for _, h := range env.Hosts() {
		env.Sh(h, "echo 5bca2e8e-0000-4000-8000-000000000001 > /run/boot && mount --bind /run/boot /proc/sys/kernel/random/boot_id")
		if err := h.StartDaemon(); err != nil {
			t.Fatal(err)
		}
	}
	env.WaitFor(2*harness.SlowTimeout, "a write", func(ctx context.Context) error {
		_, err := env.Do(ctx, env.Host(4), "network", "create", "after")
		return err
	})
	for line, before := range listings {
		env.WaitFor(testenv.Timeout, line+" shows all stored rows", func(ctx context.Context) error {
			var now []map[string]any
			if err := env.JSON(ctx, env.Host(1), &now, append(strings.Fields(line), "--format", "json")...); err != nil {
				return err
			}
			return containsRows(now, before)
		})
	}
	first := harness.EndpointAddrs(env.Endpoint(env.Host(1), "web-n1"))
	for _, h := range env.Hosts()[1:] {
		for _, to := range first {
			env.WaitFor(testenv.Timeout, h.Name()+" reaches web-n1", func(context.Context) error { return env.Ping(h, "web-"+h.Name(), to) })
		}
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
			if got := byID[row["ID"]][field]; !volatileFields[field] && fmt.Sprint(got) != fmt.Sprint(value) {
				errs = append(errs, fmt.Errorf("%v: %s is %v, want %v", row["Name"], field, got, value))
			}
		}
	}
	return errors.Join(errs...)
}

// writeStoredFile creates one object of each kind in a format 1 cluster and writes storedFile.
func writeStoredFile(t *testing.T) {
	env := harness.StartCluster(t, cluster.Config{Managers: 3, Workers: 2, Lab: lab.Config{Bin: filepath.Dir(harness.BuildCommit(t, harness.Format1))}})
	m := env.Host(1)
	env.Heddle(m, "network", "create", "front", "--ipv6", "--label", "tier=front")
	env.Heddle(m, "network", "create", "back", "--internal", "--subnet", "10.99.0.0/24")
	env.Heddle(m, "network", "create", "sealed", "--encrypted")
	env.Heddle(m, "network", "create", "gone")
	env.Heddle(m, "network", "rm", "gone")
	env.Heddle(m, "service", "create", "shop", "--network", "front", "--port", "80:8080", "--publish", "8080:8080")
	env.Heddle(m, "token", "create", "worker", "--uses", "3")
	for _, h := range env.Hosts() {
		env.Heddle(h, "attach", "web-"+h.Name(), "--network", "front", "--alias", "web", "--label", "app=shop")
		env.Heddle(h, "attach", "db-"+h.Name(), "--network", "back")
	}
	listings := map[string][]map[string]any{}
	for _, line := range listCommands {
		var rows []map[string]any
		env.HeddleJSON(m, &rows, append(strings.Fields(line), "--format", "json")...)
		if len(rows) == 0 {
			t.Errorf("%s lists nothing", line)
		}
		listings[line] = rows
	}
	for _, h := range env.Hosts() {
		if err := h.KillDaemon(); err != nil {
			t.Fatal(err)
		}
	}
	if err := packState(env, storedFile, listings); err != nil {
		t.Fatal(err)
	}
}

// packState archives the hosts' data directories together with the output of listCommands.
func packState(env harness.Env, file string, listings any) (err error) {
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
	b, err := json.MarshalIndent(listings, "", " ")
	if err == nil {
		err = add(listingsFile, b)
	}
	for _, h := range env.Hosts() {
		dir := os.DirFS(h.Path(harness.StateDir))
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

// unpackState extracts an archive into the hosts' data directories and returns the saved command
// output.
func unpackState(env harness.Env, file string) (listings map[string][]map[string]any) {
	env.T.Helper()
	f, err := os.Open(file)
	if err != nil {
		env.T.Fatal(err)
	}
	defer f.Close()
	z, err := gzip.NewReader(f)
	if err != nil {
		env.T.Fatal(err)
	}
	for in := tar.NewReader(z); ; {
		head, err := in.Next()
		if errors.Is(err, io.EOF) {
			return listings
		}
		if err != nil {
			env.T.Fatal(err)
		}
		b, err := io.ReadAll(in)
		if err == nil && head.Name == listingsFile {
			err = json.Unmarshal(b, &listings)
		} else if err == nil {
			host, path, _ := strings.Cut(head.Name, "/")
			var n int
			_, err = fmt.Sscanf(host, "n%d", &n)
			path = env.Host(n).Path(filepath.Join(harness.StateDir, path))
			err = errors.Join(err, os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, b, 0o600))
		}
		if err != nil {
			env.T.Fatal(err)
		}
	}
}
