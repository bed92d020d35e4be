package state

import (
	"fmt"
	"testing"

	"pgregory.net/rapid"
)

// anyEntry draws a command or, sometimes, a transaction of commands of which at most the last is refused.
func anyEntry(t *rapid.T, s *State) Command {
	if s.Level() < kindOf(Transaction{}).level || rapid.IntRange(0, 3).Draw(t, "transaction") > 0 {
		return anyCommand(t)
	}

	d, err := s.Draft(s.Definitions().Versions)
	if err != nil {
		t.Fatal(err)
	}
	for range 10 {
		if c := anyCommand(t); changesDefinitions(c) {
			_, _ = d.Add(c)
		}
	}
	if c := anyCommand(t); changesDefinitions(c) {
		d.Transaction.Commands = append(d.Transaction.Commands, c)
	}
	return d.Transaction
}

func TestNodesStayWhileAPortChangesService(t *testing.T) {
	w := threeNodes(t)
	w.do(network4("blue"), published("old", 80), GrantLease{Network: netID("blue"), Node: nid("w1"), Bare: true})

	w.do(Transaction{Commands: Batch{RemoveService{servID("old")}, published("new", 80)}})
	if len(w.s.View().Leases(netID("blue"))) != 1 {
		t.Error("the node left the network")
	}
	w.do(Transaction{Commands: Batch{RemoveService{servID("new")}}})
	if len(w.s.View().Leases(netID("blue"))) != 0 {
		t.Error("the node stayed without an ingress port")
	}
}

func TestUnreadableTransactionIsFatal(t *testing.T) {
	for _, command := range []string{
		`{"kind":"future","body":{}}`, `{"kind":"transaction","body":{}}`, `{"kind":"remove-service","body":{"future":1}}`,
	} {
		entry := fmt.Appendf(nil, `{"v":1,"level":12,"kind":"transaction","body":{"commands":[%s]}}`, command)
		if _, err := New().Apply(1, entry); !Fatal(err) {
			t.Errorf("%s: got %v", command, err)
		}
	}
}

// Managers of all versions must evaluate a condition alike.
func TestVersionsGolden(t *testing.T) {
	for _, level := range []string{"level12", "level13"} {
		versions := replay(t, "commands-"+level+".jsonl").Definitions().Versions
		golden(t, "versions-"+level+".json", []byte(asJSON(t, versions)+"\n"))
	}
}
