/** Returns the size of well-formed text in UTF-8, without encoding it. */
export function byteLength(text: string): number {
  let bytes = 0;
  for (let index = 0; index < text.length; index++) {
    const unit = text.charCodeAt(index);
    const halfOfPair = unit >= 0xd800 && unit < 0xe000;
    bytes += unit < 0x80 ? 1 : unit < 0x800 || halfOfPair ? 2 : 3;
  }
  return bytes;
}
