package datapath_test

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/heddle-net/heddle/datapath"
)

const maxRulesPassed = 70

var treeNS = datapath.Namespace{Name: "net"}.NS()

// ruleList is a namespace's rules in the order in which the kernel evaluates them.
type ruleList []datapath.RuleKey

func listRules(s *datapath.State) ruleList {
	return slices.SortedFunc(maps.Keys(s.Rules), func(a, b datapath.RuleKey) int {
		return cmp.Or(cmp.Compare(a.Spec().Priority, b.Spec().Priority), cmp.Compare(a.Mark, b.Mark))
	})
}

// walk does what fib_rules_lookup does. It returns the mark whose table routes a packet, or 0 for the
// main table, and the number of rules passed, which includes the kernel's own three.
func (l ruleList) walk(mark uint32, hasRoute func(table uint16) bool) (table uint16, passed int) {
	const main = 32766
	passed = 3
	for i := 0; i < len(l); i++ {
		passed++
		s := l[i].Spec()
		switch {
		case (s.Mark^mark)&s.Mask != 0:
		case s.Goto == main:
			return 0, passed
		case s.Goto != 0:
			target, resolved := slices.BinarySearchFunc(l, s.Goto, func(k datapath.RuleKey, priority int) int {
				return cmp.Compare(k.Spec().Priority, priority)
			})
			if resolved {
				i = target - 1
			}
		case hasRoute(l[i].Mark):
			return l[i].Mark, passed
		}
	}
	return 0, passed
}

func always(uint16) bool { return true }
func never(uint16) bool  { return false }

// flatRules returns the rules of the versions before the tree.
func flatRules(marks ...uint16) (rules []datapath.Rule) {
	for _, mark := range marks {
		rules = append(rules, datapath.Rule{RuleKey: datapath.RuleKey{NS: treeNS, Mark: mark}})
	}
	return rules
}

func treeRules(marks []uint16) []datapath.Rule {
	like := datapath.Rule{RuleKey: datapath.RuleKey{NS: treeNS}}
	return append(flatRules(0, datapath.GuestMark), datapath.RuleTree(like, marks)...)
}

func stateWith(rules []datapath.Rule) *datapath.State {
	s := datapath.NewState()
	for _, r := range rules {
		s.Apply(datapath.SetRule{Rule: r})
	}
	return s
}

func TestRuleTreeBoundsEveryPacket(t *testing.T) {
	var dense, sparse, fullPath []uint16
	for i := range uint16(1000) {
		dense, sparse = append(dense, i+1), append(sparse, 65*i+7)
	}
	for digit := range uint16(15) { // every group on the way to 0xfffe is full
		fullPath = append(fullPath, digit<<12|1, 0xf000|digit<<8, 0xff00|digit<<4, 0xfff0|digit)
	}

	for name, marks := range map[string][]uint16{"dense": dense, "sparse": sparse, "full path": fullPath} {
		rules := treeRules(marks)
		list := listRules(stateWith(rules))
		if len(list) != len(rules) {
			t.Errorf("%s: %d rules have only %d keys", name, len(rules), len(list))
		}

		most := 0
		for mark := range uint32(math.MaxUint16 + 1000) {
			want := uint16(mark)
			if mark > math.MaxUint16 || want != datapath.GuestMark && !slices.Contains(marks, want) {
				want = 0
			}
			if got, _ := list.walk(mark, always); got != want {
				t.Fatalf("%s: mark %#x uses the routes of %#x, want %#x", name, mark, got, want)
			}
			_, passed := list.walk(mark, never)
			most = max(most, passed)
		}
		t.Logf("%s: a packet passes at most %d of %d rules", name, most, len(list))
		if most > maxRulesPassed {
			t.Errorf("%s: a packet passes %d rules, want at most %d", name, most, maxRulesPassed)
		}
	}
}

func TestRuleTreeChangesWithoutMisrouting(t *testing.T) {
	digit := rapid.SampledFrom([]uint16{0, 1, 0xe}) // few, so that marks share groups
	mark := rapid.Custom(func(t *rapid.T) (m uint16) {
		for range 4 {
			m = m<<4 | digit.Draw(t, "digit")
		}
		return max(m, 1)
	})
	marks := rapid.SliceOfNDistinct(mark, 0, 20, rapid.ID)

	rapid.Check(t, func(t *rapid.T) {
		before, after := marks.Draw(t, "before"), marks.Draw(t, "after")
		have := stateWith(treeRules(before))
		if rapid.Bool().Draw(t, "upgrade") {
			have = stateWith(append(flatRules(0), flatRules(before...)...))
		}

		want := &datapath.Config{Rules: treeRules(after)}
		for _, op := range datapath.Diff(have, want) {
			have.Apply(op)
			list := listRules(have)
			for _, m := range slices.Concat(before, after, []uint16{0}) {
				got, _ := list.walk(uint32(m), always)
				stays := slices.Contains(before, m) && slices.Contains(after, m)
				if got != m && (stays || got != 0) {
					t.Fatalf("after %s: mark %#x uses the routes of %#x", op, m, got)
				}
			}
		}
		if got, want := listRules(have), listRules(stateWith(want.Rules)); !slices.Equal(got, want) {
			t.Fatalf("got rules %v, want %v", got, want)
		}
	})
}

func TestTreeRuleKeyInvertsSpec(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		for _, r := range treeRules([]uint16{rapid.Uint16Min(1).Draw(t, "mark")}) {
			got, inTree := datapath.TreeRuleKey(treeNS, false, r.Spec())
			if inTree != (r.Level > 0) || inTree && got != r.RuleKey {
				t.Fatalf("%+v is read as %+v, %v", r.RuleKey, got, inTree)
			}
		}
	})
}
