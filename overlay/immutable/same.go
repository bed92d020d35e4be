package immutable

import "reflect"

// SameMap reports whether two Go maps are one. If it is never modified, that is a cheap way to tell that
// nothing has changed.
func SameMap[K comparable, V any](a, b map[K]V) bool {
	return reflect.ValueOf(a).UnsafePointer() == reflect.ValueOf(b).UnsafePointer()
}
