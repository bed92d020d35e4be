package store

import (
	"bytes"
	"os"
	"strconv"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay/disk/autolock"
	"github.com/heddle-net/heddle/overlay/event"
)

func (s *journaledStore) saveAudit(names ...string) {
	for _, name := range names {
		s.must(s.SaveAuditEvent(event.Event{Kind: event.Audit, Name: name}))
	}
}

// auditAfterKill forgets what is in memory, and returns the names of the events in the file.
func (s *journaledStore) auditAfterKill() (names []string) {
	s.audit = auditLog{path: s.audit.path}
	saved, err := s.LoadAuditEvents()
	s.must(err)
	for _, e := range saved {
		names = append(names, e.Name)
	}
	return names
}

func (s *journaledStore) expectAudit(want string) {
	s.t.Helper()
	if got := strings.Join(s.auditAfterKill(), " "); got != want {
		s.t.Errorf("got the audit events %q, want %q", got, want)
	}
}

func (s *journaledStore) readAudit() []byte {
	content, err := os.ReadFile(s.audit.path)
	s.must(err)
	return content
}

func TestAuditLogIsBounded(t *testing.T) {
	s := newJournaledStore(t)
	for i := range maxAuditLines + 2 {
		s.saveAudit(strconv.Itoa(i))
		if i == keptAuditLines+10 {
			s.auditAfterKill()
		}
	}
	got := s.auditAfterKill()
	if last := got[len(got)-1]; len(got) != keptAuditLines+1 || last != strconv.Itoa(maxAuditLines+1) {
		t.Errorf("got %d events up to %s, want the latest %d", len(got), last, keptAuditLines+1)
	}
}

func TestDamagedAuditLog(t *testing.T) {
	for cut, want := range map[int]string{0: "b c d", 1: "b c d", 10: "b d"} {
		s := newJournaledStore(t)
		s.saveAudit("a", "b", "c")
		content := s.readAudit()
		clear(content[:8])
		s.must(os.WriteFile(s.audit.path, content[:len(content)-cut], 0o600))

		s.auditAfterKill()
		s.saveAudit("d")
		s.expectAudit(want)
	}
}

func TestFailedAuditWriteIsRepeated(t *testing.T) {
	s := newJournaledStore(t)
	s.saveAudit("a")
	s.must(os.Remove(s.audit.path))
	s.must(os.Mkdir(s.audit.path, 0o700))
	if s.SaveAuditEvent(event.Event{Kind: event.Audit, Name: "b"}) == nil || s.FlushAuditEvents() == nil {
		t.Error("a failed write is not reported")
	}

	s.must(os.Remove(s.audit.path))
	s.restart()
	s.expectAudit("a b")
}

func TestAuditLogFollowsAutolockAndLeave(t *testing.T) {
	s := newJournaledStore(t)
	s.saveAudit("secret-a")
	s.must(s.SetLock(autolock.New()))
	s.saveAudit("secret-b")
	if bytes.Contains(s.readAudit(), []byte("secret-")) {
		t.Error("the audit log is not encrypted")
	}

	// A daemon that is never unlocked leaves the file alone.
	lock := s.lock.Swap(nil)
	s.must(s.Close())
	s.open(s.file.path)
	s.must(s.FlushAuditEvents())
	s.UseLock(lock)
	s.expectAudit("secret-a secret-b")

	s.must(s.Leave())
	s.saveAudit("c")
	s.expectAudit("c")
}
