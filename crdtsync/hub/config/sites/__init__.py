"""The hub file of an office with invited sites, and that of each site.

| module    | job                                                                         |
|-----------|-----------------------------------------------------------------------------|
| `allowed` | lists the keys that may travel through the store                            |
| `office`  | adds the sites to the office's file, and makes the part that it shares      |
| `ids`     | chooses the systems that keep their new ids apart, and how                  |
| `branch`  | makes a site's file from that part and from the site's own settings         |
| `members` | finds the sites of a hand-written file that have to be invited instead      |
| `text`    | writes such a file                                                          |

- The office's file is never rewritten.  A site's system and flows follow from its entry in the registry.
- The office shares a file only after it has brought the state in line with it, so a site has nothing to adapt.
- A site applies the list of `allowed` itself, and so does not depend on the office for that.
"""
