import { lazy, Suspense, useEffect, useState } from "react";
import { createRoot } from "react-dom/client";
import { BrowserRouter, Link, Route, Routes } from "react-router";

const Item = lazy(() => import("./Item.jsx"));

function List() {
  const [items, setItems] = useState([]);
  useEffect(() => {
    fetch("/api/items.json").then((response) => response.json()).then(setItems);
  }, []);
  return <ul>{items.map(({ id, title }) => <li key={id}><Link to={`/items/${id}`}>{title}</Link></li>)}</ul>;
}

createRoot(document.getElementById("app")).render(
  <BrowserRouter>
    <nav><Link to="/">Shop</Link></nav>
    <Suspense fallback="Loading">
      <Routes>
        <Route path="/" element={<List />} />
        <Route path="/items/:id" element={<Item />} />
      </Routes>
    </Suspense>
  </BrowserRouter>,
);
