// Applies the saved theme before the first paint. Without one, the system theme is used.
"use strict";
try {
  const theme = localStorage.getItem("theme");
  if (theme) document.documentElement.dataset.theme = theme;
} catch {} // storage may be disabled
