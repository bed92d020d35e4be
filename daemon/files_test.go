//go:build linux

package daemon

import (
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/diag/doctor"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/disk/disktest"
)

const (
	anyNetwork  = overlay.NetworkID("b1000000000000000000000000000000")
	anyEndpoint = overlay.EndpointID("e1000000000000000000000000000000")
)

// nodeFiles is a node's data directory, with the contents of its files before and after the last
// change.
type nodeFiles struct {
	dir      string
	now, old map[string][]byte
	id       pki.Identity
}

func (k nodeFiles) open(t *testing.T) (*core, pki.Identity, error) {
	t.Helper()
	p := &core{cfg: Config{DataDir: k.dir}, log: slog.New(slog.DiscardHandler)}
	if err := p.openStore(); err != nil {
		t.Fatal(err)
	}
	id, err := p.loadIdentity()
	return p, id, err
}

func newNodeFiles(t *testing.T) nodeFiles {
	t.Helper()
	k := nodeFiles{dir: t.TempDir()}
	read := func() map[string][]byte {
		out := map[string][]byte{}
		for _, f := range []string{"node.db", "identity.json"} {
			out[f] = disktest.Read(t, filepath.Join(k.dir, f))
		}
		return out
	}
	p, _, err := k.open(t)
	if !errors.Is(err, fs.ErrNotExist) {
		t.Fatalf("loadIdentity on a new node = %v, want fs.ErrNotExist", err)
	}
	if k.id, err = p.identity(); err != nil {
		t.Fatal(err)
	}
	p.store.Close()
	k.old = read()
	p, _, _ = k.open(t)
	if err := p.store.Save(agent.Change{
		Network: anyNetwork, Put: &agent.Row{V: 1, Network: anyNetwork, ID: anyEndpoint},
	}); err != nil {
		t.Fatal(err)
	}
	p.store.Close()
	k.now = read()
	return k
}

// A node keeps its identity and endpoints if any one of its files is corrupted.
func TestNodeSurvivesOneCorruptFile(t *testing.T) {
	k, other := newNodeFiles(t), newNodeFiles(t)
	for file, text := range map[string]string{"node.db": string(anyEndpoint), "identity.json": string(k.id.Node)} {
		cases := append(disktest.Damages, disktest.Damage{
			Name: "one byte flipped",
			Do:   func(now, _, _ []byte) []byte { return disktest.Flipped(t, now, []byte(text)) },
		})
		for _, d := range cases {
			disktest.Write(t, filepath.Join(k.dir, file), d.Do(k.now[file], k.old[file], other.now[file]))
			p, id, err := k.open(t)
			if err != nil || !id.Equal(k.id) {
				t.Errorf("%s %s: got node %s, want %s: %v", file, d.Name, id.Node.Short(), k.id.Node.Short(), err)
			}
			saved, err := p.store.Load()
			if err != nil || len(saved.Endpoints) != 1 || saved.Endpoints[0].ID != anyEndpoint {
				t.Errorf("%s %s: endpoints = %+v, %v", file, d.Name, saved.Endpoints, err)
			}
			p.store.Close()
		}
	}
}

func TestStatusReportsRestoredFile(t *testing.T) {
	for _, file := range []string{"identity.json", "node.db"} {
		k := newNodeFiles(t)
		if err := os.Remove(filepath.Join(k.dir, file)); err != nil {
			t.Fatal(err)
		}
		for range 2 { // the notice outlasts a restart
			p, id, err := k.open(t)
			if got := doctor.QuarantinedProblems(p.cfg.DataDir); err != nil || !id.Equal(k.id) || len(got) != 1 || !strings.Contains(got[0].Text, file+" was missing") {
				t.Errorf("without %s the problems are %q, %v", file, got, err)
			}
			p.store.Close()
		}
	}
}

// A node whose files are all corrupt still starts, without an identity.
func TestNodeStartsWithAllFilesCorrupt(t *testing.T) {
	k := newNodeFiles(t)
	for _, f := range []string{"node.db", "node.db.copy", "identity.json"} {
		disktest.Write(t, filepath.Join(k.dir, f), []byte("torn"))
	}
	p, _, err := k.open(t)
	if !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("loadIdentity = %v, want fs.ErrNotExist", err)
	}
	p.store.Close()
}
