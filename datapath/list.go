package datapath

import (
	"fmt"
	"net/netip"
	"strings"
)

// List is an immutable sequence. Unlike a slice it is comparable with ==, and so are structs that
// contain one. Objects are compared far more often than their lists are read.
type List[T Item] struct{ text string }

// Item is the constraint for the elements of a List.
type Item interface {
	string | netip.Addr | netip.Prefix | UplinkSource | GuestAddr
}

// ListOf returns a list of the nonzero values.
func ListOf[T Item](all ...T) List[T] { return List[T]{}.With(all...) }

// With returns the list with the nonzero values of more appended.
func (l List[T]) With(more ...T) List[T] {
	var b strings.Builder
	b.WriteString(l.text)
	for _, v := range more {
		if v == *new(T) {
			continue
		}
		if b.Len() > 0 {
			b.WriteByte(',')
		}
		fmt.Fprint(&b, v)
	}
	return List[T]{b.String()}
}

// ConcatLists returns the elements of all lists, in order.
func ConcatLists[T Item](lists ...List[T]) List[T] {
	texts := make([]string, 0, len(lists))
	for _, l := range lists {
		if !l.IsEmpty() {
			texts = append(texts, l.text)
		}
	}
	return List[T]{strings.Join(texts, ",")}
}

// IsEmpty reports whether the list has no elements.
func (l List[T]) IsEmpty() bool { return l.text == "" }

// All returns the elements.
func (l List[T]) All() []T {
	if l.IsEmpty() {
		return nil
	}

	texts := strings.Split(l.text, ",")
	all := make([]T, len(texts))
	for i, s := range texts {
		switch v := any(&all[i]).(type) {
		case *string:
			*v = s
		case *netip.Addr:
			*v = netip.MustParseAddr(s)
		case *netip.Prefix:
			*v = netip.MustParsePrefix(s)
		case *UplinkSource:
			inner, source, _ := strings.Cut(s, "=")
			*v = UplinkSource{netip.MustParseAddr(inner), netip.MustParseAddr(source)}
		case *GuestAddr:
			*v = mustParseGuestAddr(s)
		}
	}
	return all
}

// String returns the elements, separated by commas.
func (l List[T]) String() string { return l.text }
