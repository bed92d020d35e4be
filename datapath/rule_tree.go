package datapath

import (
	"math"
	"slices"
)

// The kernel evaluates routing rules in sequence. So that a packet need not pass one for every node,
// the rules for nodes' marks form a tree with a level for each hexadecimal digit (decision 94). The
// rules of a group share a priority, and differ in one digit. For the marks 0x0002 and 0x0013:
//
//	1000: fwmark 0xfff/0xfffff000 goto 2000
//	1001: goto 32766
//	2000: fwmark 0xff/0xffffff00 goto 3000
//	2001: goto 32766
//	3000: fwmark 0xf/0xfffffff0 goto 4000
//	3000: fwmark 0x1f/0xfffffff0 goto 4002
//	3001: goto 32766
//	4000: fwmark 0x2 lookup 100002
//	4001: goto 32766
//	4002: fwmark 0x13 lookup 100019
//	4003: goto 32766
//
// A rule depends only on its key, so adding or removing a mark never changes the path of another.
const (
	treeLevels = 4
	digitBits  = 4
)

// These are the priorities of routing rules.
const (
	unmarkedPriority = 100
	flatPriority     = 101  // of the other rules outside the tree
	levelPriorities  = 1000 // between the first groups of two levels
	mainPriority     = 32766
)

// RuleTree returns the rules that send packets with the given marks to the routes of their mark,
// and all other packets to the main table. The rules differ from like only in their place in the tree.
func RuleTree(like Rule, marks []uint16) (rules []Rule) {
	marks = slices.Sorted(slices.Values(marks))
	for i, mark := range marks {
		isFirstWith := func(digits uint8) bool {
			return i == 0 || leadingDigits(mark, digits) != leadingDigits(marks[i-1], digits)
		}
		for level := uint8(treeLevels); level > 0 && isFirstWith(level); level-- {
			r := like
			r.Level, r.Mark = level, leadingDigits(mark, level)
			rules = append(rules, r)

			if isFirstWith(level - 1) {
				r.EndsGroup, r.Mark = true, leadingDigits(mark, level-1)
				rules = append(rules, r)
			}
		}
	}
	return rules
}

// RuleSpec is a routing rule in the kernel's terms, without the selectors that RuleKey has as they are.
type RuleSpec struct {
	Priority   int
	Mark, Mask uint32 // it selects the packets whose mark equals Mark in the bits of Mask
	Goto       int    // the priority to continue at; if 0, the routes of RuleKey.Mark are looked up
}

// Spec returns the rule in the kernel's terms.
func (k RuleKey) Spec() RuleSpec {
	exact := RuleSpec{Priority: flatPriority, Mark: uint32(k.Mark), Mask: math.MaxUint32}
	switch {
	case k.In != "":
		return RuleSpec{Priority: flatPriority}
	case k.Level == 0 && k.Mark == 0:
		exact.Priority = unmarkedPriority
		return exact
	case k.Level == 0:
		return exact
	case k.EndsGroup:
		return RuleSpec{Priority: groupPriority(k.Level, k.Mark) + 1, Goto: mainPriority}
	case k.Level == treeLevels:
		exact.Priority = groupPriority(k.Level, k.Mark)
		return exact
	}

	// The ignored bits are set because a request to delete a rule with mark 0 matches any mark.
	ignored := uint32(1)<<bitsAfter(k.Level) - 1
	return RuleSpec{
		Priority: groupPriority(k.Level, k.Mark),
		Mark:     uint32(k.Mark) | ignored,
		Mask:     ^ignored,
		Goto:     groupPriority(k.Level+1, k.Mark),
	}
}

// TreeRuleKey is the inverse of [RuleKey.Spec] for the rules of a tree. It reports false for any other.
func TreeRuleKey(ns NS, ipv6 bool, s RuleSpec) (RuleKey, bool) {
	level := min(s.Priority/levelPriorities, treeLevels)
	if level < 1 {
		return RuleKey{}, false
	}

	k := RuleKey{NS: ns, IPv6: ipv6, Level: uint8(level), EndsGroup: s.Priority%2 == 1}
	k.Mark = leadingDigits(uint16(s.Mark), k.Level)
	if k.EndsGroup {
		group := (s.Priority - level*levelPriorities) / 2
		k.Mark = uint16(group << bitsAfter(k.Level-1))
	}
	return k, k.Spec() == s
}

// groupPriority returns the priority of the group that decides on one digit of a mark. The next
// priority is that of the rule which ends the group.
func groupPriority(level uint8, mark uint16) int {
	group := int(mark) >> bitsAfter(level-1)
	return int(level)*levelPriorities + 2*group
}

// leadingDigits returns a mark with all but its first n digits cleared.
func leadingDigits(mark uint16, n uint8) uint16 { return mark >> bitsAfter(n) << bitsAfter(n) }

// bitsAfter returns how many bits of a mark follow its first n digits.
func bitsAfter(n uint8) uint8 { return (treeLevels - n) * digitBits }
