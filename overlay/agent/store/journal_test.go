package store

import (
	"bytes"
	"encoding/base64"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/disk/autolock"
)

// journaledStore is a store whose database has revision 1, and whose journal has revisions 2 to 4.
type journaledStore struct {
	*Store
	t      *testing.T
	states map[uint64]*overlay.ClusterState
}

var journaledSecret = []byte("a gossip key, which is a secret.")

func newJournaledStore(t *testing.T) *journaledStore {
	s := &journaledStore{t: t, states: map[uint64]*overlay.ClusterState{
		1: {V: 1, Place: overlay.Place{Cluster: "a"}, Revision: 1},
	}}
	s.open(filepath.Join(t.TempDir(), "node.db"))
	t.Cleanup(func() { s.must(s.Close()) })

	s.must(s.SaveClusterState(s.states[1]))
	for revision := uint64(2); revision <= 4; revision++ {
		s.advanceTo(revision)
	}
	return s
}

func (s *journaledStore) open(path string) {
	var err error
	s.Store, err = Open(path, "")
	s.must(err)
}

func (s *journaledStore) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *journaledStore) advanceTo(revision uint64) {
	change := overlay.Delta{V: 1, Revision: revision, GossipKeys: [][]byte{journaledSecret}}
	s.states[revision] = change.Apply(s.states[revision-1])
	s.JournalClusterChange(s.states[revision-1], s.states[revision], change)
}

func (s *journaledStore) readJournal() []byte {
	content, err := os.ReadFile(s.journal.path)
	s.must(err)
	return content
}

func (s *journaledStore) writeJournal(content []byte) {
	s.must(os.WriteFile(s.journal.path, content, 0o600))
}

// restart opens the store again, and returns the revision that a daemon would start from.
func (s *journaledStore) restart() uint64 {
	lock := s.lock.Load()
	s.must(s.Close())
	s.open(s.file.path)
	s.UseLock(lock)

	state, err := s.LoadClusterState()
	s.must(err)
	return state.Revision
}

func TestRestartResumesFromJournal(t *testing.T) {
	for _, tc := range []struct {
		name   string
		before func(*journaledStore)
		want   uint64
	}{
		{name: "nothing was saved", want: 4, before: func(*journaledStore) {}},
		{name: "twice", want: 4, before: func(s *journaledStore) { s.restart() }},
		{name: "changes arrived during a save", want: 4, before: func(s *journaledStore) {
			s.must(s.SaveClusterState(s.states[2]))
		}},
		{name: "killed between a save and the journal's update", want: 4, before: func(s *journaledStore) {
			old := s.readJournal()
			s.must(s.SaveClusterState(s.states[3]))
			s.writeJournal(old)
		}},
		{name: "the last line is cut", want: 3, before: func(s *journaledStore) {
			content := s.readJournal()
			s.writeJournal(content[:len(content)-10])
		}},
		{name: "a change follows a line that was cut", want: 5, before: func(s *journaledStore) {
			s.writeJournal(append(s.readJournal(), `{"base":`...))
			s.restart()
			s.advanceTo(5)
		}},
		{name: "the first line is missing", want: 1, before: func(s *journaledStore) {
			_, rest, _ := bytes.Cut(s.readJournal(), []byte("\n"))
			s.writeJournal(rest)
		}},
		{name: "an older version joined another cluster", want: 1, before: func(s *journaledStore) {
			old := s.readJournal()
			s.must(s.SaveClusterState(&overlay.ClusterState{V: 1, Place: overlay.Place{Cluster: "b"}, Revision: 1}))
			s.writeJournal(old)
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := newJournaledStore(t)
			tc.before(s)
			if got := s.restart(); got != tc.want {
				t.Errorf("the daemon starts from revision %d, want %d", got, tc.want)
			}
		})
	}
}

func TestJournalIsRemoved(t *testing.T) {
	for name, step := range map[string]func(*journaledStore) error{
		"save":  func(s *journaledStore) error { return s.SaveClusterState(s.states[4]) },
		"leave": func(s *journaledStore) error { return s.Leave() },
	} {
		t.Run(name, func(t *testing.T) {
			s := newJournaledStore(t)
			s.must(step(s))
			if _, err := os.Stat(s.journal.path); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("the journal remains: %v", err)
			}
		})
	}
}

func TestAutolockEncryptsJournal(t *testing.T) {
	s := newJournaledStore(t)
	plaintext := []byte(base64.StdEncoding.EncodeToString(journaledSecret))
	if !bytes.Contains(s.readJournal(), plaintext) {
		t.Fatal("the test cannot find the unencrypted secret")
	}

	s.must(s.SetLock(autolock.New()))
	s.advanceTo(5)
	if bytes.Contains(s.readJournal(), plaintext) {
		t.Error("the secret can be read")
	}
	if got := s.restart(); got != 5 {
		t.Errorf("the daemon starts from revision %d, want 5", got)
	}
}
