// Makes a reload of the page with a new invite show the form, instead of posting it again.
"use strict";

history.replaceState(null, "", location.href);
